//! The directives of FlexNet and RLM, and which of the two a file is for.

use super::lines::Directive;
use super::{Format, Impact};

pub(super) enum Kind {
    /// A group of this type of member.
    Group(&'static str),
    /// An entry in this table, for one feature or all.
    Access(&'static str),
    Reserve,
    Maximum,
    Exempt,
    Timeout,
    BorrowHours,
    LowWater,
    RoamDays,
    RoamCount,
    Priority,
    CaseInsensitive,
    Unsupported(Impact, &'static str),
}

/// The meaning of a keyword in upper case, in either format.
pub(super) fn kind(keyword: &str) -> Option<Kind> {
    flexnet_kind(keyword).or_else(|| rlm_kind(keyword))
}

pub(crate) fn is_keyword(word: &str) -> bool {
    kind(word).is_some()
}

/// A file is for RLM if it has a line that FlexNet would not accept.
pub(super) fn detect(directives: &[Directive]) -> Format {
    let is_number = |word: &String| word.parse::<i64>().is_ok();
    let is_rlm = |directive: &Directive| match (&*directive.keyword(), &directive.words[1..]) {
        ("TIMEOUT", [first, rest @ ..]) => is_number(first) && !rest.first().is_some_and(is_number),
        (keyword, words) => {
            rlm_kind(keyword).is_some() || words.last().is_some_and(|word| is_license_id(word))
        }
    };
    if directives.iter().any(is_rlm) { Format::Rlm } else { Format::FlexNet }
}

/// The first line that RLM would read differently, and how, unless only FlexNet accepts the file.
pub(super) fn ambiguity(directives: &[Directive]) -> Option<(u32, &'static str)> {
    let shared = "GROUP HOST_GROUP INCLUDE INCLUDEALL EXCLUDE EXCLUDEALL RESERVE MAX TIMEOUTALL DEBUGLOG REPORTLOG NOLOG";
    let is_flexnet = |it: &Directive| {
        is_keyword(&it.keyword()) && !shared.split(' ').any(|word| word == it.keyword())
    };
    if directives.iter().any(is_flexnet) {
        return None;
    }
    let find = |keyword| directives.iter().find(|it| it.keyword() == keyword);
    if let Some((all, _)) = find("INCLUDEALL").zip(find("INCLUDE")) {
        return Some((
            all.line,
            "FlexNet admits whom INCLUDEALL or INCLUDE lists, and RLM only whom both list",
        ));
    }
    let mut spellings = std::collections::BTreeMap::new();
    let respelled = directives.iter().find(|it| {
        let mut groups = it
            .words
            .windows(2)
            .filter(|pair| matches!(kind(&pair[0].to_uppercase()), Some(Kind::Group(_))));
        groups.any(|pair| {
            *spellings.entry(pair.join(" ").to_lowercase()).or_insert(pair[1].clone()) != pair[1]
        })
    });
    respelled.map(|it| (it.line, "RLM ignores the case of a group's name, and FlexNet does not"))
}

/// RLM's `id=17` or `_id=17`, which selects one license of a product.
pub(super) fn is_license_id(word: &str) -> bool {
    word.split_once('=')
        .is_some_and(|(key, _)| key.trim_start_matches('_').eq_ignore_ascii_case("id"))
}

fn ignored(why: &'static str) -> Kind {
    Kind::Unsupported(Impact::Ignored, why)
}

/// Includes the keywords that RLM shares.
fn flexnet_kind(keyword: &str) -> Option<Kind> {
    let wider = |why| Kind::Unsupported(Impact::Wider, why);
    Some(match keyword {
        "GROUP" | "USER_GROUP" => Kind::Group("USER"),
        "HOST_GROUP" => Kind::Group("HOST"),
        "INCLUDE" | "INCLUDEALL" => Kind::Access("allow"),
        "EXCLUDE" | "EXCLUDEALL" => Kind::Access("deny"),
        "INCLUDE_BORROW" => Kind::Access("allow_borrow"),
        "EXCLUDE_BORROW" => Kind::Access("deny_borrow"),
        "RESERVE" => Kind::Reserve,
        "MAX" => Kind::Maximum,
        "TIMEOUT" | "TIMEOUTALL" => Kind::Timeout,
        "MAX_BORROW_HOURS" => Kind::BorrowHours,
        "BORROW_LOWWATER" => Kind::LowWater,
        "GROUPCASEINSENSITIVE" => Kind::CaseInsensitive,
        "LINGER" => ignored("the vendor sets the linger time in the license"),
        "DEBUGLOG" | "REPORTLOG" | "NOLOG" => ignored("use is always recorded; see `trine usage`"),
        "AUTOMATIC_REREAD" | "DAEMON_SELECT_TIMEOUT" | "MAX_CONNECTIONS" => {
            ignored("it configures the FlexNet daemon")
        }
        "FQDN_MATCHING" => wider("a host name matches that host in any domain"),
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

fn rlm_kind(keyword: &str) -> Option<Kind> {
    Some(match keyword {
        "INTERNET_GROUP" => Kind::Group("INTERNET"),
        "INCLUDE_ROAM" | "INCLUDEALL_ROAM" => Kind::Access("allow_borrow"),
        "EXCLUDE_ROAM" | "EXCLUDEALL_ROAM" => Kind::Access("deny_borrow"),
        "EXEMPT_MAX" | "EXEMPTALL_MAX" => Kind::Exempt,
        "ROAM_MAX_DAYS" => Kind::RoamDays,
        "ROAM_MAX_COUNT" => Kind::RoamCount,
        "PRIORITY" => Kind::Priority,
        "ROTATE" | "PURGE_REPORTLOG" | "LOGFILE" => {
            ignored("use is always recorded; see `trine usage`")
        }
        "CLIENT_CACHE" | "EXPRESS" | "MINREMOVE" | "NO_OLD_RLMUTIL" => {
            ignored("it configures the RLM server")
        }
        "TIMEZONE" => Kind::Unsupported(Impact::Wider, "rules cannot match a client's time zone"),
        _ => return None,
    })
}
