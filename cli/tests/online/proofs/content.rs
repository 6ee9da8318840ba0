//! Protected programs and data.

use std::fs::{self, File};
use std::io::read_to_string;

use trine_client::Reason;
use trine_client::content::Protected;

use super::{ROOT, pinned, vendor};
use crate::caller::text;
use crate::cluster::word;
use crate::shared::shared;

#[test]
fn a_protected_program_runs_from_memory_and_only_with_a_seat() {
    let (cluster, user) = (shared(), shared().caller());
    let dir = tempfile::tempdir().unwrap();
    let output = dir.path().join("program");
    let program = text(&output);
    let protect = |file| {
        vendor(cluster).json(&[
            "vendor",
            "protect",
            file,
            "--product",
            "Sealed",
            "-o",
            program,
            "--force",
        ])
    };
    // The file is protected before the license is issued.
    protect("/bin/sh");
    cluster.license("sealed", 1);
    let run = ["run", "sealed", "--protected", "--", program, "-c", "readlink /proc/$$/exe; true"];
    assert!(user.page(&run).starts_with("/memfd:trine-protected"));

    let seat = user.json(&["acquire", "sealed"]);
    assert_eq!(user.refused(3, &run).reason, "NO_SEAT_FREE");
    user.give_back(&seat);
    user.refused(2, &["run", "other", "--protected", "--", program]).says(&["a seat of sealed"]);
    user.refused(2, &["run", "sealed", "--protected", "--", "/bin/sh"]).says(&["vendor protect"]);
    user.refused(2, &["run", "sealed", "--", program]).says(&["--protected"]);
    assert_eq!(user.json(&["vendor", "inspect", program])["contents"]["kind"], "protected");

    let script = dir.path().join("script");
    fs::write(&script, "#!/bin/sh\necho \"$TRINE_PRODUCT $1\"\n").unwrap();
    protect(text(&script));
    let run = ["run", "sealed", "--vendor-root", ROOT, "--protected", "--", program, "ran"];
    assert_eq!(user.page(&run), "sealed ran\n");

    let bytes = fs::read(program).unwrap();
    fs::write(program, &bytes[..bytes.len() - 1]).unwrap();
    user.refused(2, &run).says(&["damaged or truncated"]);
    assert!(cluster.held("sealed").is_empty());
}

#[test]
fn only_a_live_seat_of_the_product_opens_protected_data() {
    let (cluster, user) = (shared(), shared().caller());
    let dir = tempfile::tempdir().unwrap();
    let (data, passphrase) = (dir.path().join("model"), dir.path().join("passphrase"));
    fs::write(&data, "secret weights").unwrap();
    fs::write(&passphrase, "development").unwrap();
    let protect = ["vendor", "protect", text(&data), "--product", "model", "--dir", "vendor"];
    let written = user.json(&[&protect[..], &["--passphrase-file", text(&passphrase)]].concat());
    user.refused(2, &protect).says(&["--force"]);
    user.refused(2, &[&protect[..], &["-o", text(&data), "--force"]].concat()).says(&["original"]);

    let client = pinned(cluster, None);
    let [seat, other] = ["model", "viewer"].map(|product| {
        cluster.license(product, 1);
        cluster.block_on(client.acquire(product).send()).unwrap()
    });
    let open = || Protected::open(File::open(word(&written, "output")).unwrap()).unwrap();
    let key = cluster.block_on(seat.content_key()).unwrap();
    assert_eq!(read_to_string(open().decrypt(&key).unwrap()).unwrap(), "secret weights");
    assert!(open().decrypt(&cluster.block_on(other.content_key()).unwrap()).is_err());

    user.json(&["seats", "revoke", &seat.token().to_string()]);
    assert_eq!(cluster.block_on(seat.content_key()).unwrap_err().reason(), Reason::SeatRevoked);
}
