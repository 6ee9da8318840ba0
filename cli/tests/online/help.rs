//! Every verb teaches: it has help, and an example that the parser understands.

use clap::{Command, CommandFactory, Parser};
use trine_cli::args::Cli;

/// All commands, each with the words that lead to it.
fn all(command: &Command, words: &[String]) -> Vec<(Vec<String>, Command)> {
    let mut found = vec![(words.to_vec(), command.clone())];
    for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
        let words: Vec<String> = words.iter().cloned().chain([sub.get_name().to_owned()]).collect();
        found.extend(all(sub, &words));
    }
    found
}

fn every_command() -> Vec<(Vec<String>, Command)> {
    all(&Cli::command(), &["trine".to_owned()])
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn every_verb_says_what_it_does_and_shows_an_example() {
    for (words, command) in every_command() {
        let name = words.join(" ");
        assert!(command.get_about().is_some(), "{name} has no help");
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(after.contains("Examples:"), "{name} has no examples");
        let verb = words[1..].join(" ");
        assert!(after.contains(&verb), "{name} shows no example of itself");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            let id = argument.get_id();
            assert!(argument.get_help().is_some(), "{name}: {id} has no help");
        }
    }
}

/// What an example shows must work when it is typed.
#[test]
fn every_example_parses() {
    let mut examples = 0;
    for (words, command) in every_command() {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for line in after.replace("\\\n      ", "").lines() {
            let Some(typed) = typed(line) else { continue };
            examples += 1;
            if let Err(error) = Cli::try_parse_from(&typed) {
                panic!("{}: example {line:?} does not parse: {error}", words.join(" "));
            }
        }
    }
    assert!(examples > 40, "only {examples} examples were found");
}

/// Reads the sources, because no cluster can be made to show every finding.
#[test]
fn every_command_in_the_doctors_advice_parses() {
    let crates = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let mut paths = vec![crates.join("admin/src/doctor"), crates.join("notify/src/check.rs")];
    let (mut commands, mut wrong) = (0, Vec::new());
    while let Some(path) = paths.pop() {
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        for command in quoted_commands(&std::fs::read_to_string(&path).unwrap()) {
            commands += 1;
            let words = typed(&format!("  {command}")).unwrap();
            // After `sudo -u trine`, the name appears twice.
            let program = words.iter().take_while(|word| *word == "trine").count() - 1;
            if let Err(error) = Cli::try_parse_from(&words[program..]) {
                wrong.push(format!("{}: `{command}`: {error}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(commands > 25, "only {commands} commands were found");
}

/// The `trine` commands between backticks in the strings of a source file, with a license id or a
/// number for each formatted value.
fn quoted_commands(source: &str) -> Vec<String> {
    let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim);
    let code: String = lines
        .filter(|line| !line.starts_with("//"))
        .map(|line| line.strip_suffix('\\').unwrap_or(line))
        .collect();
    let quoted = code.split('`').skip(1).step_by(2);
    let commands = quoted.filter(|it| it.starts_with("trine ") || it.contains(" trine "));
    let fill = |command: &str| {
        let value = |(index, word): (usize, &str)| match word.contains('{') {
            true if index == 3 && command.starts_with("trine license") => {
                "6000010:201:1".to_owned()
            }
            true => "1".to_owned(),
            false => word.to_owned(),
        };
        command.split(' ').enumerate().map(value).collect::<Vec<_>>().join(" ")
    };
    commands.map(fill).collect()
}

/// The words of an example as a shell would split them; `None` for other lines.
fn typed(line: &str) -> Option<Vec<String>> {
    let line = line.strip_prefix("  ")?;
    // Comments, two spaces and more behind the command; pipes and redirections.
    let line = line.split("   ").next()?;
    let line = line.split(" | ").next()?.split(" > ").next()?.split(" && ").next()?;
    let line = line.split(" < ").next()?;
    let start = if line.starts_with("trine ") { 0 } else { line.find(" trine ")? + 1 };
    let mut words = Vec::new();
    let mut quote = None;
    let mut word = String::new();
    for character in line[start..].chars() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), character) if open == character => quote = None,
            (None, ' ') => {
                words.extend(Some(std::mem::take(&mut word)).filter(|word| !word.is_empty()))
            }
            (_, character) => word.push(character),
        }
    }
    words.extend(Some(word).filter(|word| !word.is_empty()));
    Some(words)
}

#[test]
fn the_exit_codes_are_in_the_help() {
    let after = Cli::command().get_after_help().map(ToString::to_string).unwrap_or_default();
    for code in 0..=9 {
        assert!(after.contains(&format!("\n  {code}  ")), "{code} is not explained");
    }
}

#[test]
fn the_short_help_fits_a_screen_and_both_list_every_command() {
    let [short, full] = ["--help", "help"].map(|word| {
        let output =
            std::process::Command::new(env!("CARGO_BIN_EXE_trine")).arg(word).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    });
    assert!(short.lines().count() <= 35 && short.lines().all(|it| it.len() <= 80), "{short}");
    assert!(full.contains("Exit codes:") && full.contains("--json"), "{full}");
    for name in Cli::command().get_subcommands().map(Command::get_name) {
        assert_eq!(
            short.lines().flat_map(|it| it.split("  ")).filter(|it| it.trim() == name).count(),
            1,
            "{name}"
        );
        assert!(full.contains(&format!("\n  {name}  ")), "{name}");
    }
}
