//! Removes secrets from text. In doubt it removes too much.

use serde_json::Value;

const MARK: &str = "[redacted]";

/// Parts of the names of settings and flags that hold a secret.
const SECRET_NAMES: [&str; 7] =
    ["password", "passphrase", "secret", "token", "ticket", "authorization", "auth_pass"];

/// Endings of the environment variables whose values are kept.
const PLAIN_VARIABLES: [&str; 7] =
    ["_HOST", "_CA", "_CERT", "_CONTEXT", "_FILE", "_EVERY", "_FLAGS"];

/// A configuration file without its comments, which may hold anything. Line numbers stay.
pub(super) fn without_comments(config: &str) -> String {
    let code = config.lines().map(|line| line.split('#').next().unwrap_or_default());
    code.flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// An environment file with only the values that are known to be harmless.
pub(super) fn environment(file: &str) -> String {
    let variable = |line: &str| {
        let name = line.split_once('=')?.0.trim();
        let is_name = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        let is_plain = PLAIN_VARIABLES.iter().any(|end| name.ends_with(end));
        (is_name && name.contains('_'))
            .then(|| if is_plain { format!("{line}\n") } else { format!("{name}={MARK}\n") })
    };
    without_comments(file).lines().filter_map(variable).collect()
}

/// Like [`text`], and keeps JSON valid.
pub(super) fn json(document: &str) -> String {
    fn clean(value: &mut Value, is_secret: bool) {
        match value {
            Value::String(it) => *it = if is_secret { MARK.to_owned() } else { text(it) },
            Value::Array(items) => items.iter_mut().for_each(|item| clean(item, is_secret)),
            Value::Object(fields) => {
                fields.iter_mut().for_each(|(name, it)| clean(it, is_secret_name(name)));
            }
            _ => {}
        }
    }
    let Ok(mut value) = serde_json::from_str(document) else { return text(document) };
    clean(&mut value, false);
    format!("{value:#}\n")
}

/// Removes private keys, tokens, the values of secret settings, and all of a URL but its host.
pub(super) fn text(text: &str) -> String {
    let mut clean = String::new();
    let mut is_in_key = false;
    for line in text.split_inclusive('\n') {
        let content = line.trim_end_matches('\n');
        let has_marker = content.contains("PRIVATE KEY-----");
        if has_marker || is_in_key {
            clean += MARK;
        } else {
            push_line(&mut clean, &urls(content));
        }
        if has_marker {
            is_in_key = content.rfind("-----BEGIN") > content.rfind("-----END");
        }
        clean += &line[content.len()..];
    }
    clean
}

fn push_line(clean: &mut String, mut rest: &str) {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    while let Some(start) = rest.find(is_word) {
        *clean += &rest[..start];
        let length = rest[start..].find(|c| !is_word(c)).unwrap_or(rest.len() - start);
        let (word, after) = rest[start..].split_at(length);
        *clean += if is_secret(word) { MARK } else { word };
        let is_assigned = after.trim_start_matches(['"', '\\', ' ']).starts_with(['=', ':']);
        let takes_value = is_assigned || word.starts_with("--") || word == "auth_pass";
        if word == "Bearer" || (takes_value && is_secret_name(word)) {
            *clean += " ";
            *clean += MARK;
            return;
        }
        rest = after;
    }
    *clean += rest;
}

/// A bearer token, a backup key or a JSON Web Token.
fn is_secret(word: &str) -> bool {
    let is_token = word
        .split("trine_")
        .skip(1)
        .any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 16);
    is_token || word.contains("AGE-SECRET-KEY-") || word.starts_with("eyJ")
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|part| name.contains(part)) && !name.ends_with("file")
}

/// Passwords precede the host, and the secrets of webhooks and tickets follow it.
fn urls(mut rest: &str) -> String {
    let mut clean = String::new();
    while let Some((before, after)) = rest.split_once("://") {
        let (url, after) = after.split_at(after.find([' ', '"']).unwrap_or(after.len()));
        rest = after;
        // The names in certificates.
        if before.ends_with("trine") {
            clean += &format!("{before}://{url}");
            continue;
        }
        let is_host = |c: char| c.is_ascii_alphanumeric() || "-.:[]".contains(c);
        // With an @ after the first slash, any part may be the secret.
        let (user, address) = url.rsplit_once('@').unwrap_or(("", url));
        let end = address.find(|c| !is_host(c)).unwrap_or(address.len());
        let (host, path) = if user.contains('/') { ("", url) } else { address.split_at(end) };
        let user = if user.is_empty() { String::new() } else { format!("{MARK}@") };
        let path = if path.len() > 1 { &format!("/{MARK}") } else { path };
        clean += &format!("{before}://{user}{host}{path}");
    }
    clean + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed() {
        for line in [
            "a\n-----BEGIN PRIVATE KEY-----\nfeed\n-----END PRIVATE KEY-----\n",
            "n1 trine: -----BEGIN EC PRIVATE KEY-----\nn1 trine: feed\n",
            r#"key = "-----BEGIN PRIVATE KEY-----\nfeed\n-----END PRIVATE KEY-----""#,
            "cannot read /etc/trine_feed0123456789abcdef: no such file",
            "identity=AGE-SECRET-KEY-1feed, jwt eyJh.feed.c",
            "Ignoring 'export TRINE_VENDOR_PASSPHRASE=a long feed'",
            r#"{"bind_password": "feed"}"#,
            "FLAGS=--every 1h --ticket feed",
            "    auth_pass feed",
            "header Bearer feed",
            "smtps://me:feed@mail.example, postgres://me:a/feed@db https://h.example/T1/feed?a=b",
            "https://h.example/hook/me@feed https://h.example?key=feed",
        ] {
            assert!(!text(line).contains("feed"), "{}", text(line));
        }
        let file = "A_URL=feed\n#B_HOST=feed\nC_KEY=\"a\nfeed==\"\nTRINE_HOST=a,b # feed\n";
        assert_eq!(environment(file), "A_URL=[redacted]\nC_KEY=[redacted]\nTRINE_HOST=a,b\n");
        let clean = json(r#"{"secret": "feed", "list": ["token=feed", 1]}"#);
        assert!(!clean.contains("feed") && serde_json::from_str::<Value>(&clean).is_ok());
    }

    #[test]
    fn ordinary_text_is_kept() {
        let log = "INFO bearer token issued by=é\ntoken_file = \"/etc/a.token\"\n\
            trine://peer/node-2 trine_requests_total 7 at https://[::1]:22450/ key = \"tls/node.key\"";
        assert_eq!(text(log), log);
        let key = "a\n-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\nb";
        assert_eq!(text(key), "a\n[redacted]\n[redacted]\nb");
    }
}
