//! Converts a FlexNet options file to a policy.
//!
//! The policy has FlexNet's precedence, so most directives map directly. Every other one
//! produces a [`Note`]. An `INCLUDE` that cannot be converted still closes its product.

mod lines;
mod output;
mod reservations;

use std::collections::BTreeMap;
use std::fmt;

use common::text::parse_product;
use serde::Serialize;

use self::lines::Directive;
use self::output::{Table, string};
use self::reservations::Reservations;
use crate::file::{self, SEATS_MAX};
use crate::reader::quoted;
use crate::{Policy, Problem, subnet};

const WILDCARDS: [char; 2] = ['*', '?'];

/// A converted options file.
#[derive(Debug)]
#[non_exhaustive]
pub struct Import {
    /// The result. Its source repeats the notes as comments.
    pub policy: Policy,
    /// Where it differs from the options file, in line order.
    pub notes: Vec<Note>,
}

/// A directive that was not carried over exactly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Note {
    /// Its line in the options file.
    pub line: u32,
    /// What that means for access.
    pub impact: Impact,
    /// The directive, and what became of it.
    pub message: String,
}

/// How a difference affects who gets seats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Impact {
    /// The directive does not control access.
    Ignored,
    /// It was carried over with a difference, or more strictly.
    Changed,
    /// Someone whom FlexNet refuses may get a seat.
    Wider,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let impact = match self.impact {
            Impact::Ignored => "ignored",
            Impact::Changed => "changed",
            Impact::Wider => "WIDER ACCESS",
        };
        write!(f, "line {}: {impact}: {}", self.line, self.message)
    }
}

/// Converts an options file in UTF-8, UTF-16 or Windows-1252.
///
/// # Errors
/// It is another kind of file, or the result exceeds a limit of policies.
pub fn import(bytes: &[u8]) -> Result<Import, Vec<Problem>> {
    let directives = lines::split(bytes);
    let keyword = |directive: &Directive| directive.words[0].to_ascii_uppercase();
    if !directives.is_empty() && !directives.iter().any(|it| is_keyword(&keyword(it))) {
        let message = "this is not an options file; the VENDOR line of the FlexNet license file \
                       usually names it";
        return Err(vec![Problem { line: directives[0].line, message: message.to_owned() }]);
    }
    // A rule may precede its group.
    let (groups, others): (Vec<_>, Vec<_>) =
        directives.into_iter().partition(|it| matches!(kind(&keyword(it)), Some(Kind::Group(_))));
    let mut importer = Importer::default();
    for directive in groups.into_iter().chain(others) {
        (importer.line, importer.keyword) = (directive.line, keyword(&directive));
        importer.convert(directive);
    }
    importer.notes.sort_by_key(|note| note.line);
    let policy = crate::parse(&output::write(&importer.tables, &importer.notes))?;
    Ok(Import { policy, notes: importer.notes })
}

enum Kind {
    /// A group of this type of member.
    Group(&'static str),
    /// An entry in this table, for one feature or all.
    Access(&'static str),
    /// A number of seats in this table.
    Seats(&'static str),
    BorrowHours,
    CaseInsensitive,
    Unsupported(Impact, &'static str),
}

fn kind(keyword: &str) -> Option<Kind> {
    let ignored = |why| Kind::Unsupported(Impact::Ignored, why);
    let wider = |why| Kind::Unsupported(Impact::Wider, why);
    Some(match keyword {
        "GROUP" | "USER_GROUP" => Kind::Group("USER"),
        "HOST_GROUP" => Kind::Group("HOST"),
        "INCLUDE" | "INCLUDEALL" => Kind::Access("allow"),
        "EXCLUDE" | "EXCLUDEALL" => Kind::Access("deny"),
        "INCLUDE_BORROW" => Kind::Access("allow_borrow"),
        "EXCLUDE_BORROW" => Kind::Access("deny_borrow"),
        "RESERVE" => Kind::Seats("reserve"),
        "MAX" => Kind::Seats("max"),
        "MAX_BORROW_HOURS" => Kind::BorrowHours,
        "GROUPCASEINSENSITIVE" => Kind::CaseInsensitive,
        "TIMEOUT" | "TIMEOUTALL" => ignored("a seat returns when its lease is no longer renewed"),
        "LINGER" => ignored("the vendor sets the linger time in the license"),
        "DEBUGLOG" | "REPORTLOG" | "NOLOG" => ignored("use is always recorded; see `trine usage`"),
        "AUTOMATIC_REREAD" | "DAEMON_SELECT_TIMEOUT" | "MAX_CONNECTIONS" => {
            ignored("it configures the FlexNet daemon")
        }
        "FQDN_MATCHING" => wider("a host name matches that host in any domain"),
        "BORROW_LOWWATER" => wider("any seat can be borrowed; restrict it with [[allow_borrow]]"),
        "MAX_OVERDRAFT" => wider("the whole overdraft can be used; cap the total with [[max]]"),
        "INCLUDE_ENTITLEMENT"
        | "INCLUDEALL_ENTITLEMENT"
        | "EXCLUDE_ENTITLEMENT"
        | "EXCLUDEALL_ENTITLEMENT"
        | "ACTIVATION_LOWWATER"
        | "ACTIVATION_EXPIRY_DAYS" => {
            wider("Trine has no activation; restrict borrowing with [[allow_borrow]]")
        }
        _ => return None,
    })
}

pub(crate) fn is_keyword(word: &str) -> bool {
    kind(word).is_some()
}

/// A key of the policy file, and one item of its list.
type Entry = (&'static str, String);

#[derive(Default)]
struct Importer {
    tables: Vec<Table>,
    /// The tables that later directives extend or replace.
    shared: BTreeMap<String, usize>,
    /// The policy's name for each group, by member type and FlexNet name.
    groups: BTreeMap<(&'static str, String), String>,
    /// The first spelling of each user, by its lower case.
    spellings: BTreeMap<String, String>,
    reservations: Reservations,
    notes: Vec<Note>,
    // The directive being converted.
    line: u32,
    keyword: String,
    comments: Vec<String>,
}

impl Importer {
    fn convert(&mut self, directive: Directive) {
        let Some(kind) = kind(&self.keyword) else {
            self.keyword = quoted(&directive.words[0]);
            let why = "unknown directive; check its spelling, and for a missing \\ above it";
            return self.note(Impact::Wider, why);
        };
        self.comments = directive.comments;
        if directive.has_open_quote {
            self.note(Impact::Wider, "a quotation mark is not closed; check the result");
        }
        if directive.has_guessed_encoding {
            self.note(Impact::Changed, "the line is not UTF-8 and was read as Windows-1252");
        }
        if directive.has_inline_comment && matches!(kind, Kind::Group(_)) {
            self.note(Impact::Changed, "the words after # were read as a comment, not as members");
        }
        for (line, word) in &directive.continuations {
            match (&kind, self::kind(&word.to_ascii_uppercase())) {
                // A group checks its own members, and GROUP is also a type of requester.
                (_, None)
                | (Kind::Group(_), _)
                | (Kind::Access(_) | Kind::Seats(_), Some(Kind::Group(_))) => {}
                _ => {
                    let why = format!("{word} on line {line} was read as part of this directive");
                    self.note(Impact::Wider, why + "; check for a stray \\ before it");
                }
            }
        }
        let words: Vec<&str> = directive.words[1..].iter().map(String::as_str).collect();
        let converted = match (kind, &words[..]) {
            (Kind::Group(of), [name, members @ ..]) => self.group(of, name, members),
            (Kind::Access(table), who) if self.keyword.ends_with("ALL") => {
                self.access(table, None, who)
            }
            (Kind::Access(table), [feature, who @ ..]) => self.access(table, Some(feature), who),
            (Kind::Seats(table), [seats, feature, who @ ..]) => {
                self.seats(table, seats, feature, who)
            }
            (Kind::BorrowHours, [feature, hours]) => self.borrow_hours(feature, hours),
            (Kind::CaseInsensitive, [on]) if on.eq_ignore_ascii_case("ON") => Ok(()),
            (Kind::CaseInsensitive, _) => Err("names always ignore case".to_owned()),
            (Kind::Unsupported(impact, why), _) => return self.note(impact, why),
            _ => Err("wrong number of arguments".to_owned()),
        };
        if let Err(why) = converted {
            self.note(Impact::Wider, format!("not imported: {why}"));
        }
    }

    fn group(&mut self, of: &'static str, name: &str, members: &[&str]) -> Result<(), String> {
        let name = self.groups.entry((of, file::name(name)?)).or_insert_with(|| {
            // A GROUP and a HOST_GROUP may share a name.
            let mut free = name.to_owned();
            while self.shared.contains_key(&heading(&free)) {
                free += if of == "HOST" { "-hosts" } else { "-users" };
            }
            free
        });
        let head = heading(name);
        let table = self.shared_table(head);
        for member in members {
            if is_keyword(member) {
                let why = format!("{member} was read as a member; check for a stray \\ before it");
                self.note(Impact::Wider, why);
            }
            match self.entry(of, member) {
                Ok(entry) => self.add(table, entry),
                Err(why) => self.note(Impact::Wider, format!("a member was left out: {why}")),
            }
        }
        Ok(())
    }

    fn access(&mut self, table: &str, feature: Option<&str>, who: &[&str]) -> Result<(), String> {
        let allows = table.starts_with("allow");
        let head =
            self.head(table, feature, if allows { Impact::Wider } else { Impact::Changed })?;
        if feature.is_none() && !self.shared.contains_key(&head) {
            let also = if allows { ", in addition to each product's INCLUDE list" } else { "" };
            self.note(Impact::Changed, format!("applies to the products of every vendor{also}"));
        }
        match self.requester(who, if allows { Impact::Changed } else { Impact::Wider }) {
            Ok(entry) => {
                self.check_full_host_names(&entry, allows);
                let table = self.shared_table(head);
                self.add(table, entry);
            }
            Err(why) if allows => {
                let table = self.shared_table(head);
                self.tables[table].lists.entry("users").or_default();
                self.note(Impact::Changed, format!("admits nobody: {why}"));
            }
            Err(why) => return Err(why),
        }
        Ok(())
    }

    fn seats(
        &mut self,
        table: &str,
        seats: &str,
        feature: &str,
        who: &[&str],
    ) -> Result<(), String> {
        let seats = number(seats, if table == "max" { 0 } else { 1 })?;
        let head = self.head(table, Some(feature), Impact::Changed)?;
        if table == "reserve" {
            return self.reserve(&head, seats, who);
        }
        let head = format!("{head}\nseats = {seats}");
        let per = match who {
            [_, all] if all.eq_ignore_ascii_case("ALL_USERS") => "user",
            [_, all] if all.eq_ignore_ascii_case("ALL_HOSTS") => "machine",
            [of, "*"] if of.eq_ignore_ascii_case("USER") => "user",
            [of, "*"] if of.eq_ignore_ascii_case("HOST") => "machine",
            _ => return self.maximum(head, who),
        };
        self.new_table(format!("{head}\nper = \"{per}\""));
        self.note(Impact::Changed, format!("limits every {per}, even one with a higher MAX"));
        Ok(())
    }

    /// A group or subnet shares its maximum. Each name that matches a pattern has its own.
    fn maximum(&mut self, mut head: String, who: &[&str]) -> Result<(), String> {
        let entry = self.requester(who, Impact::Wider)?;
        self.check_full_host_names(&entry, false);
        if matches!(entry.0, "users" | "hosts") && entry.1.contains(WILDCARDS) {
            let per = if entry.0 == "users" { "user" } else { "machine" };
            head += &format!("\nper = \"{per}\"");
            let why = format!("limits each matching {per} separately; remove `per` to share it");
            self.note(Impact::Wider, why);
        }
        let table = self.new_table(head);
        self.add(table, entry);
        Ok(())
    }

    /// The last directive for a feature wins.
    fn borrow_hours(&mut self, feature: &str, hours: &str) -> Result<(), String> {
        let hours = number(hours, 0)?;
        let head = self.head("max_borrow", Some(feature), Impact::Wider)?;
        let table = self.shared_table(head.clone());
        self.tables[table].head = format!("{head}\nperiod = \"{hours}h\"");
        Ok(())
    }

    /// Begins a rule. `impact` is that of dropping a `keyword=value` qualifier.
    fn head(
        &mut self,
        table: &str,
        feature: Option<&str>,
        impact: Impact,
    ) -> Result<String, String> {
        let Some(feature) = feature else {
            return Ok(format!("[[{table}]]\nname = \"{}\"", self.keyword));
        };
        let before_value = feature.split_once('=').map(|(before, _)| before);
        let qualified = before_value.and_then(|text| text.rsplit_once([':', ' ']));
        let name = qualified.map_or(feature, |(name, _keyword)| name.trim());
        let product = parse_product(name)
            .map_err(|_| format!("{} cannot be a product name; rename it", quoted(name)))?;
        if qualified.is_some() {
            self.note(impact, format!("{} applies to all licenses of {product}", quoted(feature)));
        }
        let title = string(&format!("{} {product}", self.keyword));
        Ok(format!("[[{table}]]\nname = {title}\nproducts = [\"{product}\"]"))
    }

    /// Reads `TYPE NAME`. `impact` is that of dropping further names.
    fn requester(&mut self, words: &[&str], impact: Impact) -> Result<Entry, String> {
        let [of, name, more @ ..] = words else {
            return Err("expected a type and a name, such as USER alice".to_owned());
        };
        if !more.is_empty() {
            self.note(impact, "only the first name counts; use a GROUP for several");
        }
        self.entry(&of.to_ascii_uppercase(), name)
    }

    fn entry(&mut self, of: &str, name: &str) -> Result<Entry, String> {
        let name = file::name(name)?;
        if let Some(Kind::Group(members)) = kind(of) {
            let undefined = format!("{of} {} is not defined", quoted(&name));
            return Ok(("groups", self.groups.get(&(members, name)).ok_or(undefined)?.clone()));
        }
        let is_address =
            name.contains(':') || name.contains('.') && !name.contains(char::is_alphabetic);
        match of {
            _ if name.contains(',') => {
                Err(format!("{} contains a comma; separate names with spaces", quoted(&name)))
            }
            "USER" => {
                let first = self.spellings.entry(name.to_lowercase()).or_insert(name.clone());
                if *first != name {
                    let why = format!("{} and {} are one user", quoted(first), quoted(&name));
                    self.note(Impact::Changed, why);
                }
                Ok(("users", name))
            }
            "HOST" if !is_address => Ok(("hosts", name)),
            "HOST" | "INTERNET" => Ok(("subnets", subnet::parse(&name)?.to_string())),
            "DISPLAY" | "PROJECT" => Err(format!("requests have no {of}; name users or hosts")),
            _ => Err(format!("unknown type {}", quoted(of))),
        }
    }

    /// The members of a group, or else the entry itself.
    fn members<'a>(
        &'a self,
        (key, name): &'a Entry,
    ) -> impl Iterator<Item = (&'static str, &'a String)> {
        let group = self.shared.get(&heading(name)).filter(|_| *key == "groups");
        let lists = group.into_iter().flat_map(|table| &self.tables[*table].lists);
        let members = lists.flat_map(|(key, list)| list.iter().map(|member| (*key, member)));
        members.chain(group.is_none().then_some((*key, name)))
    }

    /// Reports host names with a domain, which many clients do not send. `grants` says whether
    /// it is an advantage to match the rule.
    fn check_full_host_names(&mut self, entry: &Entry, grants: bool) {
        let full = self.members(entry).filter(|(key, name)| *key == "hosts" && name.contains('.'));
        let (mut shortened, mut kept) = (None, None);
        for (_, name) in full {
            match short_host_name(name) {
                Some(short) => _ = shortened.get_or_insert_with(|| (quoted(name), quoted(short))),
                None => _ = kept.get_or_insert_with(|| quoted(name)),
            }
        }
        let impact = |is_wider| if is_wider { Impact::Wider } else { Impact::Changed };
        if let Some((name, short)) = shortened {
            let why = "for clients that send no domain; it matches that host in any domain";
            self.note(impact(grants), format!("{short} was added to {name}, {why}"));
        }
        if let Some(name) = kept {
            let why = "does not match a client that sends its host name without the domain";
            self.note(impact(!grants), format!("{name} {why}; use short names or a subnet"));
        }
    }

    fn new_table(&mut self, head: String) -> usize {
        let comments = std::mem::take(&mut self.comments);
        self.tables.push(Table { head, comments, ..Table::default() });
        self.tables.len() - 1
    }

    fn shared_table(&mut self, head: String) -> usize {
        if let Some(&table) = self.shared.get(&head) {
            self.tables[table].comments.append(&mut self.comments);
            return table;
        }
        self.shared.insert(head.clone(), self.tables.len());
        self.new_table(head)
    }

    fn add(&mut self, table: usize, (key, item): Entry) {
        let list = self.tables[table].lists.entry(key).or_default();
        list.extend(short_host_name(&item).filter(|_| key == "hosts").map(str::to_owned));
        list.insert(item);
    }

    fn note(&mut self, impact: Impact, what: impl fmt::Display) {
        let message = format!("{}: {what}", self.keyword);
        self.notes.push(Note { line: self.line, impact, message });
    }
}

/// The first label of a full host name. A pattern has none: `*.lab` would match every host.
fn short_host_name(name: &str) -> Option<&str> {
    let (short, _domain) = name.split_once('.')?;
    (file::name(short).is_ok() && !short.contains(WILDCARDS)).then_some(short)
}

fn heading(group: &str) -> String {
    format!("[groups.{}]", output::key(group))
}

fn number(text: &str, least: i64) -> Result<i64, String> {
    let number = text.parse().ok().filter(|number| (least..=SEATS_MAX).contains(number));
    number.ok_or_else(|| format!("{} is not a number from {least} to {SEATS_MAX}", quoted(text)))
}
