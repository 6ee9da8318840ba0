//! The order of joined servers in a library that reads `TRINE_HOST`.

use trine_client::{Client, Options};

use super::site::{OURS, Site, TTL, request};

#[tokio::test(start_paused = true)]
async fn the_named_server_comes_first_and_is_asked_only_with_its_credential() {
    let (site, dir) = (Site::new(0).await, tempfile::tempdir().unwrap());
    let hosts = ["127.0.0.1:1", "127.0.0.1:2"];
    for (file, hosts) in ["a", "b"].into_iter().zip(hosts) {
        let record =
            format!(r#"{{"hosts":"{hosts}","subject":"s","token":"t","code":"","cas":[]}}"#);
        std::fs::write(dir.path().join(format!("{file}.joined.json")), record).unwrap();
    }
    for roots in [vec![], vec![site.root(OURS)]] {
        for (named, expected) in [("1@localhost", hosts), ("127.0.0.1:2", [hosts[1], hosts[0]])] {
            let var = |name: &str| match name {
                "TRINE_HOST" => Some(named.to_owned()),
                "TRINE_SERVERS_DIR" => Some(dir.path().display().to_string()),
                _ => None,
            };
            let options = Options::pinned(roots.clone(), var, None).unwrap();
            let client = Client::connect(options.clock(site.clock.clone()).patience(TTL)).await;
            let checked = request(&client.unwrap()).and_all([]).check().await.unwrap();
            let answers = Vec::from_iter(checked.answers.into_iter().map(|(_, answer)| answer));
            assert_eq!(Vec::from_iter(answers.iter().map(|it| &*it.name)), expected);
            assert!(answers.iter().all(|it| it.configured.contains(".joined.json")), "{answers:?}");
            assert!(!answers[1].configured.contains("TRINE_HOST"), "{answers:?}");
        }
    }
}
