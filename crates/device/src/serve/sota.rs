//! `sota.toml`, the configuration of a device's update client.
//!
//! The client reads it with an INI parser and only strips double quotes. Each value must
//! therefore be one line, and a TOML serializer's choice of quoting would break it.

use std::collections::BTreeMap;
use std::path::Path;

use common::failure::Failure;
use serde::Deserialize;
use serde_json::Value;
use url::Url;
use x509_parser::extensions::GeneralName;

use super::Rejection;
use super::authority::Certificates;

/// Where registered devices connect.
pub struct Servers {
    gateway: String,
    ostree: String,
}

impl Servers {
    /// Takes the base URLs of the device gateway and the OSTree server.
    ///
    /// # Errors
    /// One is not `https://HOST[:PORT]`.
    pub fn new(gateway: &str, ostree: &str) -> Result<Self, Failure> {
        let origin = |text: &str| {
            let url = Url::parse(text).ok().filter(|it| it.scheme() == "https" && it.path() == "/");
            url.map(|url| url.origin().ascii_serialization())
                .filter(|origin| needs_no_escapes(origin))
                .ok_or_else(|| Failure::usage(format!("{text:?} must be https://HOST[:PORT]")))
        };
        Ok(Self { gateway: origin(gateway)?, ostree: origin(ostree)? })
    }

    /// Takes the first two DNS names of the gateway's certificate, `tls-crt` in `dir`.
    ///
    /// # Errors
    /// The file is unreadable or names no host.
    pub fn read(dir: &Path) -> Result<Self, Failure> {
        let file = Certificates::read(dir.join("tls-crt"))?;
        let certificates = file.parse()?;
        let names = certificates[0].subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let mut urls = names.filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(format!("https://{host}:8443")),
            _ => None,
        });
        let gateway = urls.next().ok_or_else(|| file.error("has no DNS name"))?;
        Self::new(&gateway, urls.next().as_ref().unwrap_or(&gateway))
    }
}

/// The fields of a request that affect the file.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Settings {
    hardware_id: String,
    sota_config_dir: Option<String>,
    #[serde(default)]
    use_ostree_server: Value,
    overrides: Option<BTreeMap<String, BTreeMap<String, Option<String>>>>,
}

type Sections<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

impl Settings {
    pub(super) fn render(&self, servers: &Servers) -> Result<String, Rejection> {
        let mut sections = self.defaults(servers)?;
        for (section, values) in self.overrides.iter().flatten() {
            for (key, value) in values {
                let value = value.as_deref().unwrap_or_default().trim();
                check_override(section, key, value).map_err(|rule| {
                    Rejection::field("overrides", format!("{section}.{key}: {rule}"))
                })?;
                sections.entry(section).or_default().insert(key, value.to_owned());
            }
        }
        let mut text = String::new();
        for (section, values) in sections {
            text += &format!("[{section}]\n");
            for (key, value) in values.iter().filter(|(_, value)| !value.is_empty()) {
                text += &format!("{key} = {value}\n");
            }
            text += "\n";
        }
        Ok(text)
    }

    fn defaults(&self, Servers { gateway, ostree }: &Servers) -> Result<Sections<'_>, Rejection> {
        let dir =
            self.sota_config_dir.as_deref().filter(|it| !it.is_empty()).unwrap_or("/var/sota");
        for (field, text) in [("sota-config-dir", dir), ("hardware-id", &self.hardware_id)] {
            if text.is_empty() || !needs_no_escapes(text) {
                let rule = "give text without double quotes, backslashes or control characters";
                return Err(Rejection::field(field, rule));
            }
        }
        let dir = dir.trim_end_matches('/');
        let ostree_server = match &self.use_ostree_server {
            it if it.is_null() || it == "true" || it == true => format!("{ostree}/ostree"),
            it if it == "false" || it == false => format!("{gateway}/treehub"),
            _ => return Err(Rejection::field("use-ostree-server", "give true or false")),
        };
        let mut sections = Sections::new();
        let mut set = |section, key, value: &str| {
            sections.entry(section).or_default().insert(key, format!("\"{value}\""));
        };
        set("tls", "server", gateway);
        set("tls", "ca_source", "file");
        set("tls", "pkey_source", "file");
        set("tls", "cert_source", "file");
        set("provision", "server", gateway);
        set("provision", "primary_ecu_hardware_id", &self.hardware_id);
        set("uptane", "repo_server", &format!("{gateway}/repo"));
        set("uptane", "key_source", "file");
        set("pacman", "type", "ostree+compose_apps");
        set("pacman", "ostree_server", &ostree_server);
        set("pacman", "compose_apps_root", &format!("{dir}/compose-apps"));
        set("storage", "type", "sqlite");
        set("storage", "path", &format!("{dir}/"));
        set("import", "tls_cacert_path", &format!("{dir}/root.crt"));
        set("import", "tls_pkey_path", &format!("{dir}/pkey.pem"));
        set("import", "tls_clientcert_path", &format!("{dir}/client.pem"));
        Ok(sections)
    }
}

fn needs_no_escapes(text: &str) -> bool {
    !text.contains(|c: char| c.is_control() || c == '"' || c == '\\')
}

/// An empty value is valid, and removes the key.
fn check_override(section: &str, key: &str, value: &str) -> Result<(), &'static str> {
    let is_bare = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    if !is_bare(section) || !is_bare(key) {
        return Err("a name consists of letters, digits, '_' and '-'");
    }
    if value.contains(char::is_control)
        || !(value.is_empty() || value.parse::<toml::Value>().is_ok())
    {
        return Err("give one TOML value on one line, with text in double quotes");
    }
    Ok(())
}
