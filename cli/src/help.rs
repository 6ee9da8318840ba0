//! The top-level help, which groups the commands by who uses them.

use clap::Command;

/// Each group's title, its common commands, and its other commands.
const GROUPS: [(&str, &str, &str); 5] = [
    (
        "Users and developers",
        "run why products local up",
        "join login logout borrow return acquire renew release units call proof agent",
    ),
    (
        "Administrators",
        "serve license seats console",
        "usage policy machine token trust account notify lmstat slurm",
    ),
    ("Cluster operators", "cluster", "pki node balancer drill bench"),
    ("Vendors and factories", "vendor device", ""),
    ("Other", "demo", "completions man"),
];

/// The full help describes every command. The short one only names the less common ones.
pub(crate) fn grouped(command: Command, is_full: bool) -> Command {
    let style = command.get_styles().get_header();
    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    let find = |name| command.find_subcommand(name).filter(|it| !it.is_hide_set());
    for (title, common, others) in GROUPS {
        let [mut described, mut named] =
            [common, others].map(|names| Vec::from_iter(names.split(' ').filter_map(find)));
        if is_full {
            described.append(&mut named);
        }
        text += &format!("\n{style}{title}:{style:#}\n");
        let width = if is_full { 11 } else { 8 };
        for it in described {
            text += &format!(
                "  {:width$}  {}\n",
                it.get_name(),
                it.get_about().cloned().unwrap_or_default()
            );
        }
        for (line, names) in named.chunks(9).enumerate() {
            let names = Vec::from_iter(names.iter().map(|it| it.get_name())).join("  ");
            text += &format!("  {:width$}  {names}\n", if line == 0 { "(more)" } else { "" });
        }
    }
    text += &if is_full {
        format!("\n{style}Options:{style:#}\n{{options}}{{after-help}}")
    } else {
        "\n`trine COMMAND --help` explains a command. `trine help` describes all commands,\n\
         the options --host, --context and --json, and the exit codes."
            .to_owned()
    };
    command.help_template(text)
}
