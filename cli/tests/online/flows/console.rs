//! An operator uses `trine console` with the requests that a browser sends.

use super::web::Http;
use super::{printed, run, words};
use crate::caller::eventually;
use crate::cluster::{Cluster, word};

#[test]
fn only_a_signed_in_operator_sees_and_revokes_a_seat() {
    let cluster = Cluster::single();
    cluster.license("cad", 2);
    let seat = run(cluster.caller(), "acquire cad --user margaret --ttl 10m");
    let token = word(&seat, "token");
    let revoke = format!("/products/cad/revoke/{token}");
    let is_revoked = || cluster.held("cad")[0]["revoked_by"].is_string();

    let mut console = cluster.caller().start(&words("--json console --listen 127.0.0.1:0"));
    let (url, link) = (printed(&mut console, "url"), printed(&mut console, "login_link"));
    let anonymous = Http::new(&cluster, &url);
    for route in ["GET /", "GET /products/cad", &format!("POST {revoke}")] {
        assert!(!anonymous.send(route, "", 401).body().contains("margaret"), "{route}");
    }

    // The link works once.
    let login = format!("GET {}", link.strip_prefix(&url).unwrap());
    let signed_in = anonymous.send(&login, "", 303);
    let (cookie, _) = signed_in.headers()["set-cookie"].to_str().unwrap().split_once(';').unwrap();
    let operator = anonymous.header("cookie", cookie);
    anonymous.send(&login, "", 401);

    let row = format!("seat-{token}");
    until_row_shows(&operator, "/", "product-cad", r#"1 <span class="muted">of 2</span>"#);
    let holder = until_row_shows(&operator, "/products/cad", &row, "Active");
    assert!(holder.contains("margaret") && holder.contains(&revoke), "{holder}");

    // A change also needs the CSRF token from the confirmation page.
    let confirmation = operator.send(&format!("GET {revoke}"), "", 200).into_body();
    let csrf = between(&confirmation, r#"name="csrf" value=""#, "\"").unwrap();
    let form = operator.header("content-type", "application/x-www-form-urlencoded");
    form.send(&format!("POST {revoke}"), "csrf=wrong", 403);
    assert!(!is_revoked());
    form.send(&format!("POST {revoke}"), &format!("csrf={csrf}"), 303);
    assert!(is_revoked());
    until_row_shows(&operator, "/products/cad", &row, "Revoked");
}

/// Reloads a page until the table row `id` contains `text`, and returns that row.
#[track_caller]
fn until_row_shows(operator: &Http, path: &str, id: &str, text: &str) -> String {
    eventually(&format!("row {id} of {path} shows {text}"), || {
        let page = operator.send(&format!("GET {path}"), "", 200).into_body();
        let row = between(&page, &format!(r#"<tr id="{id}">"#), "</tr>")?;
        row.contains(text).then(|| row.to_owned())
    })
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
