//! Subsystems import in one direction, and large dependencies stay in their modules.

use std::fs;
use std::path::{Path, PathBuf};

/// Each may import only from those before it.
const SUBSYSTEMS: [&str; 9] =
    ["base", "store", "net", "peer", "raft", "licensing", "cluster", "api", "server"];

/// Every Rust file under `folder`: its path from the workspace root, and its code
/// without comment lines.
fn sources(folder: impl AsRef<Path>) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = Vec::new();
    for entry in fs::read_dir(root.join(&folder)).expect("a folder").flatten() {
        let path = folder.as_ref().join(entry.file_name());
        if entry.path().is_dir() {
            found.extend(sources(path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(entry.path()).expect("a source file");
            let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            found.push((path, code.collect::<Vec<_>>().join("\n")));
        }
    }
    found
}

/// The position of the subsystem that `path` begins with.
fn rank(path: &str) -> Option<usize> {
    let name = path.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
    SUBSYSTEMS.iter().position(|subsystem| *subsystem == name)
}

#[test]
fn a_subsystem_imports_only_from_those_before_it() {
    for (path, code) in sources("node/src") {
        let module = path.strip_prefix("node/src").expect("a prefix").to_string_lossy();
        if module == "lib.rs" {
            continue;
        }
        let own = rank(&module).unwrap_or_else(|| panic!("{module} is in no subsystem"));
        let to_root = format!("\nuse {}", "super::".repeat(module.split('/').count()));
        for import in code.split("crate::").skip(1).chain(code.split(&to_root).skip(1)) {
            let line = import.lines().next().unwrap_or_default();
            assert!(rank(line).is_some_and(|used| used <= own), "{module} imports crate::{line}");
        }
    }
}

/// The client's modules, from the lowest layer. The longest matching name places a file.
const CLIENT_LAYERS: [&str; 5] = [
    // Types, errors and time.
    "clock endpoints error hold lease lock observe offline patience proof protocol random request \
     requester retry task time",
    // Connections and stores.
    "admission anonymous borrow/error borrow/record borrow/store compat connect connection core \
     credentials identity join/code join/record local nudge options paging self_renewal session \
     sign_in/home sign_in/store",
    // Sources.
    "borrow/lease local/lease local/source local/units server source sources",
    // The keeper and units.
    "consume content seat",
    // The public API.
    "acquire borrow client join operator sign_in testing",
];

fn client_layer(path: &str) -> Option<usize> {
    let path = path.replace("::", "/");
    let is_prefix = |name: &&str| {
        let rest = path.strip_prefix(name);
        rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    };
    let layers = CLIENT_LAYERS.iter().enumerate();
    let names = layers.flat_map(|(layer, names)| names.split(' ').map(move |name| (layer, name)));
    names.filter(|(_, name)| is_prefix(name)).max_by_key(|(_, name)| name.len()).map(|it| it.0)
}

#[test]
fn a_layer_of_the_client_imports_only_from_those_below_it() {
    let api = CLIENT_LAYERS.len() - 1;
    for (path, code) in sources("client/src") {
        let module = path.strip_prefix("client/src").expect("a prefix").to_string_lossy();
        if module == "lib.rs" || module.ends_with("tests.rs") {
            continue;
        }
        let own = client_layer(&module).unwrap_or_else(|| panic!("{module} is in no layer"));
        let product = code.split("#[cfg(test)]").next().unwrap_or_default();
        for import in product.split("crate::").skip(1) {
            let list = import.strip_prefix('{').and_then(|list| list.split('}').next());
            for used in list
                .unwrap_or(import.lines().next().unwrap_or_default())
                .split(',')
                .take(if list.is_some() { usize::MAX } else { 1 })
            {
                // What the root exports is the public API.
                let layer = client_layer(used.trim()).unwrap_or(api);
                assert!(layer <= own, "{module} imports crate::{used}");
            }
        }
    }
}

#[test]
fn large_dependencies_stay_in_their_modules() {
    let node = |modules: &[&str]| -> Vec<String> {
        modules.iter().map(|module| format!("node/src/{module}")).collect()
    };
    let grpc = [
        node(&["api", "cluster", "licensing", "peer", "raft"]),
        vec!["client/".into(), "crates/wire/".into()],
    ];
    let rules = [
        (" rocksdb::", node(&["store/rocks.rs"])),
        (" redb::", node(&["store/redb.rs"])),
        (" openraft::", node(&[""])),
        (" tonic::", grpc.concat()),
        ("vrrp_", vec!["balancer/src/keepalived".into()]),
    ];
    let files = ["balancer/src", "cli/src", "client/src", "crates", "node/src"].map(sources);
    for (word, allowed) in rules {
        let users: Vec<_> =
            files.iter().flatten().filter(|(_, code)| code.contains(word)).collect();
        assert!(!users.is_empty(), "nothing uses {word}");
        for (path, _) in users {
            let path = path.to_string_lossy();
            assert!(allowed.iter().any(|place| path.starts_with(place)), "{path} uses {word}");
        }
    }
}

/// `trine.v2` stores a request's first product apart from the others.
#[test]
fn only_the_wire_crate_builds_or_takes_apart_acquire_messages() {
    let files = ["agent/src", "cli/src", "client/src", "crates", "node/src", "sdk"].map(sources);
    for shape in ["v2::AcquireRequest {", "v2::AcquireReply {", "v2::ItemGrant"] {
        // A pattern that picks one field needs no change when the message gains another.
        let knows = |code: &str| {
            code.split(shape).skip(1).any(|rest| !rest.lines().next().unwrap().contains(", .. }"))
        };
        let users: Vec<_> = files.iter().flatten().filter(|(_, code)| knows(code)).collect();
        assert!(!users.is_empty(), "nothing uses {shape}");
        for (path, _) in users {
            assert!(path.starts_with("crates/wire/src/seats"), "{} uses {shape}", path.display());
        }
    }
}

#[test]
fn the_keepers_rules_are_pure_and_no_source_knows_them() {
    for (path, code) in sources("client/src") {
        let module = path.strip_prefix("client/src").expect("a prefix").to_string_lossy();
        let is_any = |names: &[&str]| names.iter().any(|name| module.starts_with(name));
        let banned: &[&str] = if is_any(&["seat/order.rs", "seat/plan.rs", "seat/plan/renewals.rs"])
        {
            &["tokio", "async ", "std::fs", "::now()", "crate::server", "crate::local"]
        } else if is_any(&["server", "local/source.rs", "local/lease.rs", "borrow/lease.rs"]) {
            &["crate::seat"]
        } else {
            &[]
        };
        for word in banned {
            assert!(!code.contains(word), "{module} uses {word}");
        }
    }
}
