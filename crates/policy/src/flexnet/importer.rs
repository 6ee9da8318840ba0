//! Converts the directives of one options file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ledger::policy::NAME_BYTES_MAX;
use license::product::FirmCode;

use super::keywords::{Kind, ambiguity, detect, is_keyword, is_license_id, kind};
use super::lines::{self, Directive};
use super::maximums::Maximums;
use super::output::{self, Table, string};
use super::qualifiers::{Feature, Mapping, remedy};
use super::reservations::Reservations;
use super::spellings::Spellings;
use super::timeouts::Timeouts;
use super::{Format, Impact, Note, Source};
use crate::file::{self, SEATS_MAX};
use crate::reader::quoted;
use crate::{Problem, subnet};

pub(super) const WILDCARDS: [char; 2] = ['*', '?'];
/// Exceptions and `ALL_GROUPS` multiply, so a small file could produce a huge policy.
const SIZE_MAX: usize = 1_000_000;

/// A key of the policy file, and one item of its list.
pub(super) type Entry = (&'static str, String);

#[derive(Default)]
pub(super) struct Importer {
    name: String,
    /// Set if there are several files.
    pub(super) label: Option<String>,
    pub(super) format: Format,
    pub(super) vendor: Option<FirmCode>,
    /// The first line that names each product.
    pub(super) products: BTreeMap<String, u32>,
    /// The line of an allow rule for all products.
    pub(super) admits_to_all: Option<u32>,
    /// The rules and exceptions that `MAX` lines have produced, with those of earlier files.
    pub(super) size: usize,
    pub(super) tables: Vec<Table>,
    /// The tables that later directives extend or replace.
    shared: BTreeMap<String, usize>,
    /// The policy's name for each group, by member type and name in the file.
    pub(super) groups: BTreeMap<(&'static str, String), String>,
    /// The groups that have a comment after their members, each with that line.
    commented_groups: BTreeMap<String, u32>,
    pub(super) spellings: Spellings,
    pub(super) reservations: Reservations,
    pub(super) maximums: Maximums,
    pub(super) timeouts: Timeouts,
    /// The lowest queue priority so far of each rule head.
    priorities: BTreeMap<String, i64>,
    pub(super) mappings: Vec<Mapping>,
    /// The positions of those that a directive names.
    pub(super) used_mappings: BTreeSet<usize>,
    /// The product and line of each `INCLUDE` that names a license.
    pub(super) license_includes: Vec<(String, u32)>,
    pub(super) notes: Vec<Note>,
    // The directive being converted.
    pub(super) line: u32,
    keyword: String,
    has_inline_comment: bool,
    pub(super) comments: Vec<String>,
}

impl Importer {
    pub(super) fn read(
        source: &Source<'_>,
        label: Option<String>,
        size: usize,
        mappings: &[Mapping],
    ) -> Result<Self, Problem> {
        let mut directives = lines::split(source.bytes);
        if !directives.is_empty() && !directives.iter().any(|it| is_keyword(&it.keyword())) {
            let message = "this is not an options file; the VENDOR or ISV line of the license \
                           file usually names it";
            return Err(Problem { line: directives[0].line, message: message.to_owned() });
        }
        let (name, vendor) = (source.name.to_owned(), source.vendor);
        let format = source.format.unwrap_or_else(|| detect(&directives));
        let mappings = mappings.to_vec();
        let mut this = Self { name, label, format, vendor, size, mappings, ..Self::default() };
        if (source.format, format) == (None, Format::FlexNet)
            && let Some((line, how)) = ambiguity(&directives)
        {
            let remedy = "the file was read as FlexNet's; give --format flexnet or --format rlm";
            this.note_at(line, Impact::Wider, format!("{how}; {remedy}"));
        }
        // A rule may precede its group, and an exemption its maximum.
        directives.sort_by_cached_key(|directive| match kind(&directive.keyword()) {
            Some(Kind::Group(_)) => 0,
            Some(Kind::Exempt) => 2,
            _ => 1,
        });
        for directive in directives {
            (this.line, this.keyword) = (directive.line, directive.keyword());
            this.convert(directive);
            if this.size > SIZE_MAX {
                let message = "the MAX lines produce too many rules and exceptions; use groups";
                return Err(Problem { line: this.line, message: message.to_owned() });
            }
        }
        this.finish_timeouts();
        this.note_joined_includes();
        this.note_spellings();
        Ok(this)
    }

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
        if let Some(ambiguity) = &directive.ambiguity {
            // A misread name escapes its exclusion or its maximum.
            self.note(Impact::Wider, format!("{ambiguity}; save the file as UTF-8"));
        } else if let Some(encoding) = directive.guessed_encoding {
            let why = format!("the line is not UTF-8 and was read as {encoding}; check the names");
            self.note(Impact::Changed, why);
        }
        // A group's line has many members, and a rule's has one.
        let end = if matches!(kind, Kind::Group(_)) { 2 } else { directive.words.len() - 1 };
        let list = directive.words.get(..end).filter(|_| !self.keyword.starts_with("EXCLUDE"));
        self.spellings.list = list.map(|words| words.join(" ").to_lowercase());
        self.has_inline_comment = directive.has_inline_comment;
        for (line, word) in &directive.continuations {
            match (&kind, super::keywords::kind(&word.to_ascii_uppercase())) {
                // A group checks its own members, and GROUP is also a type of requester.
                (_, None)
                | (Kind::Group(_), _)
                | (Kind::Access(_) | Kind::Reserve | Kind::Maximum, Some(Kind::Group(_))) => {}
                _ => {
                    let why = format!("{word} on line {line} was read as part of this directive");
                    self.note(Impact::Wider, why + "; check for a stray \\ before it");
                }
            }
        }
        let mut words: Vec<&str> = directive.words[1..].iter().map(String::as_str).collect();
        let is_rlm = self.format == Format::Rlm;
        let takes_id = is_rlm && !matches!(kind, Kind::Group(_) | Kind::Unsupported(..));
        let id = words.pop_if(|word| takes_id && is_license_id(word));
        let qualified = words.first().zip(id).map(|(product, id)| format!("{product}:{id}"));
        let qualified = qualified.filter(|_| matches!(&*self.keyword, "INCLUDE" | "EXCLUDE"));
        if let Some(feature) = qualified.as_ref().filter(|it| !self.mappings_of(it).is_empty()) {
            words[0] = feature;
        } else if let Some(id) = id {
            let grants = matches!(
                kind,
                Kind::Access("allow" | "allow_borrow")
                    | Kind::Reserve
                    | Kind::Exempt
                    | Kind::RoamDays
                    | Kind::RoamCount
            );
            let impact = if grants { Impact::Wider } else { Impact::Changed };
            let why = "is dropped, so it applies to all licenses of the product";
            let remedy =
                qualified.as_ref().map_or_else(|| remedy("", id), |it| remedy("allow", it));
            self.note(impact, format!("{} {why}; {remedy}", quoted(id)));
        }
        // Without these lines, nobody has more access.
        let is_harmless = matches!(kind, Kind::Timeout | Kind::Exempt | Kind::Priority);
        if let Err(why) = self.dispatch(kind, &words) {
            self.note(
                if is_harmless { Impact::Changed } else { Impact::Wider },
                format!("not imported: {why}"),
            );
        }
    }

    fn dispatch(&mut self, kind: Kind, words: &[&str]) -> Result<(), String> {
        let (is_rlm, for_all) = (self.format == Format::Rlm, self.keyword.contains("ALL"));
        match (kind, words) {
            (Kind::Group(of), [name, members @ ..]) => self.group(of, name, members),
            (Kind::Access(table), who) if for_all => self.access(table, None, who),
            (Kind::Access(table), [feature, who @ ..]) => self.access(table, Some(feature), who),
            (Kind::Reserve, [seats, feature, who @ ..]) => {
                let seats = number(seats, 1)?;
                // Seats of another license may satisfy the reservation.
                let head = self.head("reserve", Some(feature), Impact::Wider)?;
                self.reserve(&head, seats, who)
            }
            (Kind::Maximum, [seats, feature, who @ ..]) => self.maximum(seats, feature, who),
            (Kind::Exempt, who) if for_all => self.exempt(None, who),
            (Kind::Exempt, [product, who @ ..]) => self.exempt(Some(product), who),
            (Kind::Timeout, [seconds]) if for_all || is_rlm => self.timeout(None, seconds),
            (Kind::Timeout, [seconds, product]) if is_rlm && !for_all => {
                self.timeout(Some(product), seconds)
            }
            (Kind::Timeout, [feature, seconds]) if !for_all => self.timeout(Some(feature), seconds),
            (Kind::BorrowHours, [feature, hours]) => {
                self.replace("max_borrow", feature, &format!("period = \"{}h\"", number(hours, 0)?))
            }
            // This turns roaming off.
            (Kind::RoamDays, ["-1", product]) => self.replace("deny_borrow", product, ""),
            (Kind::RoamDays, [days, product]) => {
                self.replace("max_borrow", product, &format!("period = \"{}d\"", number(days, 0)?))
            }
            (Kind::RoamCount, [seats, product]) => self.replace(
                "max",
                product,
                &format!("seats = {}\nborrowed = true", number(seats, 0)?),
            ),
            (Kind::LowWater, [feature, seats]) => self.low_water(feature, number(seats, 0)?),
            (Kind::Priority, [rank, product, who @ ..]) => {
                self.priority(number(rank, 0)?, product, who)
            }
            (Kind::CaseInsensitive, [on]) if on.eq_ignore_ascii_case("ON") => {
                self.spellings.ignores_case = true;
                Ok(())
            }
            (Kind::CaseInsensitive, _) => Err("names always ignore case".to_owned()),
            (Kind::Unsupported(impact, why), _) => {
                self.note(impact, why);
                Ok(())
            }
            _ => Err("wrong number of arguments".to_owned()),
        }
    }

    fn group(&mut self, of: &'static str, name: &str, members: &[&str]) -> Result<(), String> {
        let key = (of, self.group_key(file::name(name)?));
        let name = self.groups.entry(key).or_insert_with(|| {
            let mut free = self.label.as_ref().map_or(name.to_owned(), |it| format!("{it}/{name}"));
            // A GROUP and a HOST_GROUP may share a name.
            while self.shared.contains_key(&heading(&free)) {
                free += if of == "USER" { "-users" } else { "-hosts" };
            }
            if free.len() <= NAME_BYTES_MAX {
                return free;
            }
            let start = &free[..free.floor_char_boundary(NAME_BYTES_MAX - 16)];
            let mut numbered = (self.tables.len()..).map(|number| format!("{start}-{number}"));
            numbered.find(|it| !self.shared.contains_key(&heading(it))).unwrap_or_default()
        });
        let head = heading(name);
        if self.has_inline_comment {
            self.commented_groups.insert(name.clone(), self.line);
            self.note(Impact::Changed, "the words after # were read as a comment, not as members");
        }
        let table = self.shared_table(head);
        // In lower case, a keyword such as `max` is a name, unless a type of requester follows.
        let types = "USER HOST GROUP HOST_GROUP INTERNET INTERNET_GROUP DISPLAY PROJECT";
        let is_type = |word: &&str| types.split(' ').any(|it| word.eq_ignore_ascii_case(it));
        let last_type = members.iter().rposition(is_type).unwrap_or(0);
        for (at, member) in members.iter().enumerate() {
            if is_keyword(member) || (at < last_type && is_keyword(&member.to_ascii_uppercase())) {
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

    /// RLM's group names ignore case; FlexNet's do not.
    fn group_key(&self, name: String) -> String {
        if self.format == Format::Rlm { name.to_lowercase() } else { name }
    }

    fn access(&mut self, table: &str, feature: Option<&str>, who: &[&str]) -> Result<(), String> {
        let allows = table.starts_with("allow");
        // RLM checks INCLUDEALL apart from INCLUDE, so its list denies everyone else.
        let denies_others = allows && feature.is_none() && self.format == Format::Rlm;
        let table = if denies_others { &table.replace("allow", "deny") } else { table };
        let head =
            self.head(table, feature, if allows { Impact::Wider } else { Impact::Changed })?;
        if feature.is_none() && !self.shared.contains_key(&head) {
            self.note_all_products(allows && !denies_others);
        }
        match self.requester(who, if allows { Impact::Changed } else { Impact::Wider }) {
            Ok(entry) => {
                self.check_full_host_names(&entry, allows);
                let table = self.shared_table(head);
                if denies_others { self.except(table, entry) } else { self.add(table, entry) }
            }
            Err(why) if allows => {
                let table = self.shared_table(head);
                if !denies_others {
                    self.tables[table].lists.entry("users".to_owned()).or_default();
                }
                self.note(Impact::Changed, format!("admits nobody: {why}"));
            }
            Err(why) => return Err(why),
        }
        Ok(())
    }

    /// Reports how far a rule for all products reaches, if its vendor is not known.
    pub(super) fn note_all_products(&mut self, admits: bool) {
        if admits {
            self.admits_to_all.get_or_insert(self.line);
        }
        if self.vendor.is_none() {
            let but =
                if self.label.is_some() { ", except those that the other files name" } else { "" };
            self.note(
                Impact::Changed,
                format!("applies to the products of every vendor{but}; add --vendor"),
            );
        }
    }

    /// Seats are kept of the whole product, whatever the qualifier.
    fn low_water(&mut self, feature: &str, seats: i64) -> Result<(), String> {
        let Feature { product, qualifier, .. } = Feature::parse(feature)?;
        self.used_mappings.extend(self.mappings_of(feature));
        if qualifier.is_some() {
            self.note(
                Impact::Wider,
                format!("keeps seats of any license of {product}, not only of this one"),
            );
        }
        let head = self.head("unborrowable", Some(product.as_str()), Impact::Changed)?;
        if seats > 0 {
            self.new_table(format!("{head}\nseats = {seats}"));
        }
        Ok(())
    }

    /// RLM serves lower ranks first, and requests without a rank last.
    fn priority(&mut self, rank: i64, product: &str, who: &[&str]) -> Result<(), String> {
        let (head, level) =
            (self.head("priority", Some(product), Impact::Changed)?, (1_000 - rank).max(1));
        let entry = self.requester(who, Impact::Changed)?;
        let lowest = self.priorities.entry(head.clone()).or_insert(level);
        *lowest = level.min(*lowest);
        if level > *lowest {
            self.note(
                Impact::Changed,
                "it also counts for a requester who matches an earlier PRIORITY",
            );
        }
        let table = self.new_table(format!("{head}\nlevel = {level}"));
        self.add(table, entry);
        Ok(())
    }

    /// A rule for everyone, of which the last directive for a feature wins.
    fn replace(&mut self, table: &str, feature: &str, values: &str) -> Result<(), String> {
        let head = self.head(table, Some(feature), Impact::Wider)?;
        let table = self.shared_table(head.clone());
        self.tables[table].head = format!("{head}\n{values}");
        Ok(())
    }

    /// Begins a rule. `impact` is that of dropping a qualifier other than the version.
    pub(super) fn head(
        &mut self,
        table: &str,
        feature: Option<&str>,
        impact: Impact,
    ) -> Result<String, String> {
        let Some(feature) = feature else {
            return Ok(format!("[[{table}]]\nname = \"{}\"", self.keyword));
        };
        let Feature { product, qualifier, version } = Feature::parse(feature)?;
        self.products.entry(product.to_string()).or_insert(self.line);
        let title = string(&format!("{} {product}", self.keyword));
        if let Some(head) = self.license_head(table, feature, &title) {
            return Ok(head);
        }
        let remedy = remedy(table, feature);
        let mut head = format!("[[{table}]]\nname = {title}\nproducts = [\"{product}\"]");
        match version.filter(|_| table != "priority") {
            Some(version) => {
                head += &format!("\nversions = [\"{version}\"]");
                let why =
                    format!("applies to requests for version {version} or none, not to licenses");
                match table {
                    "idle" => {
                        self.note(Impact::Changed, why + "; a shorter TIMEOUTALL also applies")
                    }
                    _ => self.note(
                        Impact::Wider,
                        format!(
                            "{why}; write \"..{version}\" to cover older versions too; {remedy}"
                        ),
                    ),
                }
            }
            None if qualifier.is_some() => {
                self.note(
                    impact,
                    format!("{} applies to all licenses of {product}; {remedy}", quoted(feature)),
                );
            }
            None => {}
        }
        Ok(head)
    }

    /// Reads `TYPE NAME`. `impact` is that of dropping further names.
    pub(super) fn requester(&mut self, words: &[&str], impact: Impact) -> Result<Entry, String> {
        let [of, name, more @ ..] = words else {
            return Err("expected a type and a name, such as USER alice".to_owned());
        };
        if !more.is_empty() {
            self.note(impact, "only the first name counts; use a GROUP for several");
        }
        let entry = self.entry(&of.to_ascii_uppercase(), name)?;
        if impact == Impact::Wider {
            self.check_commented_group(&entry);
        }
        Ok(entry)
    }

    /// Reports a restriction on a group that may lack members.
    pub(super) fn check_commented_group(&mut self, (key, name): &Entry) {
        if let Some(line) = self.commented_groups.get(name).filter(|_| *key == "groups") {
            let why = format!("the words after # on line {line} may be members of this group");
            self.note(Impact::Wider, why + "; move a comment to a line of its own");
        }
    }

    fn entry(&mut self, of: &str, name: &str) -> Result<Entry, String> {
        let name = file::name(name)?;
        if let Some(Kind::Group(members)) = kind(of) {
            let undefined = format!("{of} {} is not defined", quoted(&name));
            return Ok((
                "groups",
                self.groups.get(&(members, self.group_key(name))).ok_or(undefined)?.clone(),
            ));
        }
        let is_address =
            name.contains(':') || name.contains('.') && !name.contains(char::is_alphabetic);
        match of {
            _ if name.contains(',') => {
                Err(format!("{} contains a comma; separate names with spaces", quoted(&name)))
            }
            "USER" => {
                if self.format == Format::FlexNet {
                    self.spellings.add(&name, self.line);
                }
                Ok(("users", name))
            }
            "HOST" if !is_address => Ok(("hosts", name)),
            "HOST" | "INTERNET" => Ok(("subnets", subnet::parse(&name)?.to_string())),
            "DISPLAY" | "PROJECT" => Err(format!("rules cannot match a {of}; name users or hosts")),
            _ => Err(format!("unknown type {}", quoted(of))),
        }
    }

    /// The members of a group, or else the entry itself.
    pub(super) fn members<'a>(
        &'a self,
        (key, name): &'a Entry,
    ) -> impl Iterator<Item = (&'a str, &'a String)> {
        let group = self.shared.get(&heading(name)).filter(|_| *key == "groups");
        let lists = group.into_iter().flat_map(|table| &self.tables[*table].lists);
        let members =
            lists.flat_map(|(key, list)| list.iter().map(|member| (key.as_str(), member)));
        members.chain(group.is_none().then_some((*key, name)))
    }

    /// Reports host names with a domain, which many clients do not send. `grants` says whether
    /// it is an advantage to match the rule.
    pub(super) fn check_full_host_names(&mut self, entry: &Entry, grants: bool) {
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

    pub(super) fn new_table(&mut self, head: String) -> usize {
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

    pub(super) fn add(&mut self, table: usize, (key, item): Entry) {
        self.insert(table, key.to_owned(), item);
    }

    pub(super) fn except(&mut self, table: usize, (key, item): Entry) {
        self.size += 1;
        self.insert(table, format!("except.{key}"), item);
    }

    fn insert(&mut self, table: usize, key: String, item: String) {
        let is_host = key.ends_with("hosts");
        let list = self.tables[table].lists.entry(key).or_default();
        list.extend(short_host_name(&item).filter(|_| is_host).map(str::to_owned));
        list.insert(item);
    }

    pub(super) fn note(&mut self, impact: Impact, what: impl fmt::Display) {
        self.note_at(self.line, impact, format!("{}: {what}", self.keyword));
    }

    pub(super) fn note_at(&mut self, line: u32, impact: Impact, message: String) {
        self.notes.push(Note { file: self.name.clone(), line, impact, message });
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

pub(super) fn number(text: &str, least: i64) -> Result<i64, String> {
    let number = text.parse().ok().filter(|number| (least..=SEATS_MAX).contains(number));
    number.ok_or_else(|| format!("{} is not a number from {least} to {SEATS_MAX}", quoted(text)))
}
