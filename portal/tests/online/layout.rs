//! The portal's modules depend in one direction, and large dependencies stay in their modules.

use std::fs;
use std::path::Path;

/// Each may use only its own layer and those before it.
const LAYERS: [&str; 10] = [
    "error money limiter body table",
    "db portal domain",
    "issuing",
    "hosting",
    "reports",
    "functions",
    "outbox",
    "api",
    "pages",
    "cli main",
];

/// The exceptions. `Portal` and `Tx` hold the state of later layers, a commit first delivers
/// its changes, and sign-in and the overview read accounts.
const UPWARD: [(&str, &str); 4] = [
    ("portal.rs", "issuing functions hosting"),
    ("db/tx.rs", "issuing deliver_changes"),
    ("domain/sign_in.rs", "location root_of ticket_with_code"),
    ("domain/overview.rs", "hosting failed_accounts clusters_with_problems"),
];

/// The path below `src` and the code of each file, without comments and tests.
fn sources(folder: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(folder);
    for entry in fs::read_dir(dir).expect("a folder").flatten() {
        let path = format!("{folder}{}", entry.file_name().display());
        if entry.path().is_file() {
            let text = fs::read_to_string(entry.path()).expect("a source file");
            let code = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
            found.push((path, code.collect()));
        } else if path != "tests" {
            found.extend(sources(&format!("{path}/")));
        }
    }
    found
}

fn first_word(text: &str) -> &str {
    text.split(|it: char| !it.is_alphanumeric() && it != '_').next().unwrap_or_default()
}

fn layer(path: &str) -> usize {
    let has = |layer: &&str| layer.split(' ').any(|name| name == first_word(path));
    LAYERS.iter().position(has).unwrap_or_else(|| panic!("{path} is in no layer"))
}

/// All layers add methods to `Tx` and `Portal`, so the imports alone would show little.
#[test]
fn a_module_imports_and_calls_only_earlier_layers() {
    let (files, mut faults) = (sources(""), Vec::new());
    let defined = |name: &str| {
        let definition = format!("pub(crate) async fn {name}(");
        files.iter().filter(|it| it.1.contains(&definition)).map(|it| layer(&it.0)).min()
    };
    for (path, code) in &files {
        let imports = code.split("crate::").skip(1).map(|it| (first_word(it), Some(layer(it))));
        let calls = ["self.", "tx.", "portal.", "?."].iter().flat_map(|it| code.split(it).skip(1));
        let calls = calls.filter(|it| it[first_word(it).len()..].starts_with('('));
        for (name, used) in imports.chain(calls.map(first_word).map(|it| (it, defined(it)))) {
            let excuses = |(file, names): &(&str, &str)| {
                path.starts_with(file) && names.split(' ').any(|it| it == name)
            };
            if used > Some(layer(path)) && !UPWARD.iter().any(excuses) {
                faults.push(format!("{path} uses {name}"));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn sql_the_clock_and_large_dependencies_stay_in_their_modules() {
    let storing = "db domain issuing hosting functions reports api/idempotency.rs";
    for (word, places) in [
        ("sqlx::", "db error.rs"),
        ("wasmi::", "functions/runtime.rs"),
        ("askama::", "pages"),
        ("Timestamp::now", "portal.rs"),
        ("FROM audit_log", "domain/audit.rs domain/erasure.rs db/backup.rs"),
        ("SELECT ", storing),
        ("tx.insert(", storing),
    ] {
        let users: Vec<_> = sources("").into_iter().filter(|it| it.1.contains(word)).collect();
        assert!(!users.is_empty(), "nothing uses {word}");
        for (path, _) in users {
            assert!(places.split(' ').any(|it| path.starts_with(it)), "{path} uses {word}");
        }
    }
}
