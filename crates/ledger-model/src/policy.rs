//! The site policy.
//!
//! The model assumes that reservations do not overlap. It also assumes that a product with a
//! maximum or an idle timeout has no other limit, and that its requests take one seat.

use super::{Ask, Id, Model, Options, Request, RequestState, Said, Seat, Subject};

/// A rule of the site policy. Its members are subjects, users and machines.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The products that it applies to; empty for all.
    pub products: Vec<&'static str>,
    /// The licenses that it allows or denies. If there are any, it applies to no product.
    pub licenses: Vec<u32>,
    /// Inclusive ranges of major versions; empty for all.
    pub versions: Vec<(u32, u32)>,
    /// The requesters that it applies to; `None` for everyone.
    pub members: Option<Vec<Subject>>,
    /// The requesters that are exempt from it.
    pub except: Vec<Subject>,
    /// Its effect on a matching request.
    pub effect: Effect,
}

/// What a rule does, as in the policy file. Periods are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the rule of that name")]
pub enum Effect {
    Allow,
    Deny,
    RequireUser,
    Reserve(u64),
    Maximum(u64, Per),
    Priority(i32),
    AllowBorrow,
    DenyBorrow,
    MaximumBorrow(u64),
    Unborrowable(u64),
    Idle { timeout: u64, if_waiting: bool },
    MaximumTtl(u64),
    MinimumTtl(u64),
}

/// The scope within which seats count toward a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the value of `per`")]
pub enum Per {
    Rule,
    User,
    Machine,
}

impl Rule {
    /// A rule for a product applies to its pool in every account.
    fn covers(&self, ask: &Ask) -> bool {
        let product = ask.product.rsplit('/').next().unwrap();
        let is_listed =
            |asked| self.versions.iter().any(|(low, high)| (*low..=*high).contains(&asked));
        self.licenses.is_empty()
            && (self.products.is_empty() || self.products.contains(&product))
            && (self.versions.is_empty() || ask.version.is_none_or(is_listed))
    }

    pub(super) fn matches(&self, ask: &Ask, options: &Options) -> bool {
        self.covers(ask) && self.is_for(ask, options)
    }

    fn is_for(&self, ask: &Ask, options: &Options) -> bool {
        let names = [Some(ask.subject), options.user, options.machine];
        let lists = |list: &Vec<Subject>| names.iter().flatten().any(|name| list.contains(name));
        self.members.as_ref().is_none_or(lists) && !lists(&self.except)
    }
}

impl Model {
    /// Replaces the site policy by reservations, each of a product, a subject and a seat count.
    pub fn reserve(&mut self, reservations: Vec<(&'static str, Subject, u64)>) {
        let rule = |(product, subject, seats)| Rule {
            products: vec![product],
            licenses: Vec::new(),
            versions: Vec::new(),
            members: Some(vec![subject]),
            except: Vec::new(),
            effect: Effect::Reserve(seats),
        };
        self.apply_policy(reservations.into_iter().map(rule).collect());
    }

    /// Replaces the site policy.
    pub fn apply_policy(&mut self, rules: Vec<Rule>) {
        self.rules = rules;
        self.reviewed.clear();
    }

    pub(super) fn matching<'a>(&'a self, ask: &'a Ask) -> impl Iterator<Item = &'a Rule> {
        self.rules.iter().filter(|rule| rule.matches(ask, self.options(ask.id)))
    }

    /// Returns whether the policy refuses a request regardless of the seats in use.
    pub(super) fn denies(&self, ask: &Ask, options: &Options, borrow: Option<u64>) -> bool {
        let is_closed = |effect| {
            let mut rules = self.rules.iter().filter(|it| it.effect == effect && it.covers(ask));
            rules.clone().next().is_some() && !rules.any(|it| it.matches(ask, options))
        };
        let refuses = |rule: &Rule| match rule.effect {
            Effect::Deny => true,
            Effect::RequireUser => !options.is_user_proved,
            Effect::DenyBorrow => borrow.is_some(),
            Effect::MaximumBorrow(longest) => borrow > Some(longest),
            _ => false,
        };
        let own = &Ask { product: options.priced.map_or(ask.product, |it| it.0), ..ask.clone() };
        self.rules
            .iter()
            .any(|rule| (rule.matches(ask, options) || rule.matches(own, options)) && refuses(rule))
            || is_closed(Effect::Allow)
            || borrow.is_some() && is_closed(Effect::AllowBorrow)
    }

    /// Returns whether the rules that name this license deny it to the requester.
    pub(super) fn withholds(&self, license: u32, ask: &Ask, options: &Options) -> bool {
        let (mut is_closed, mut is_admitted) = (false, false);
        for rule in self.rules.iter().filter(|rule| rule.licenses.contains(&license)) {
            match (rule.effect, rule.is_for(ask, options)) {
                (Effect::Deny, true) => return true,
                (Effect::Allow, true) => is_admitted = true,
                (Effect::Allow, false) => is_closed = true,
                _ => {}
            }
        }
        is_closed && !is_admitted
    }

    /// Returns whether borrowing `count` more seats would leave too few that are not borrowed.
    pub(super) fn borrows_too_many(&self, ask: &Ask, count: u64) -> bool {
        let borrowed = self.leases(ask.product).filter(|(it, _)| it.extras.borrow.is_some());
        let borrowed: u64 = borrowed.map(|(known, _)| known.extras.count).sum();
        let seats: u64 = self.unexpired(ask.product).map(|it| it.seats).sum();
        self.matching(ask).any(|rule| {
            matches!(rule.effect, Effect::Unborrowable(kept) if borrowed + count + kept > seats)
        })
    }

    /// Returns the seats that a rule's members hold, in the leases that satisfy `counts`.
    fn held_under(&self, rule: &Rule, product: &str, counts: impl Fn(&Request) -> bool) -> u64 {
        let holders = self.leases(product).map(|(known, _)| known).filter(|it| counts(it));
        let members = holders.filter(|it| rule.matches(it.ask.as_ref().unwrap(), &it.options));
        members.map(|known| known.extras.count).sum()
    }

    pub(super) fn exceeds_maximum(&self, ask: &Ask) -> bool {
        let own = self.get(ask.id).unwrap();
        self.matching(ask).any(|rule| {
            let Effect::Maximum(most, per) = rule.effect else { return false };
            let key = |known: &Request| match per {
                Per::Rule => None,
                Per::User => known.options.user.or(Some(known.subject)),
                Per::Machine => known.options.machine.or(Some(known.subject)),
            };
            self.held_under(rule, ask.product, |it| key(it) == key(own)) + own.extras.count > most
        })
    }

    /// Returns the unused seats that are reserved for others, or 0 if the request's own reservation
    /// covers it. Unless `now` is set, the pool is treated as empty.
    pub(super) fn reserved_against(&self, ask: &Ask, now: bool) -> u64 {
        let (own, others) = self.unused_reservations(ask, now);
        if self.extras(ask.id).count <= own { 0 } else { others }
    }

    /// Returns the unused seats that are reserved for this requester, and those for others.
    pub(super) fn unused_reservations(&self, ask: &Ask, now: bool) -> (u64, u64) {
        let (mut own, mut others) = (0, 0);
        for rule in self.rules.iter().filter(|rule| rule.covers(ask)) {
            let Effect::Reserve(seats) = rule.effect else { continue };
            let unused = seats.saturating_sub(self.held_under(rule, ask.product, |_| now));
            *(if rule.matches(ask, self.options(ask.id)) { &mut own } else { &mut others }) +=
                unused;
        }
        (own, others)
    }

    pub(super) fn priority(&self, ask: &Ask) -> i32 {
        let level = |rule: &Rule| {
            if let Effect::Priority(level) = rule.effect { Some(level) } else { None }
        };
        self.matching(ask).filter_map(level).max().unwrap_or(0)
    }

    /// Returns the requested TTL, limited to the policy's maximum.
    pub(super) fn ttl(&self, ask: &Ask) -> u64 {
        self.matching(ask).fold(ask.ttl, |ttl, rule| match rule.effect {
            Effect::MaximumTtl(longest) => ttl.min(longest),
            _ => ttl,
        })
    }

    /// Opens a maintenance window of `length` milliseconds. A length of 0 ends it.
    pub fn set_maintenance(&mut self, length: u64) {
        self.maintenance = self.clock + length;
    }

    /// Renews a lease, and extends it to outlast the maintenance window or to the minimum TTL.
    pub fn renew_longer(&mut self, id: Id, subject: Subject, token: u64, idle: u64) -> Said {
        let renewed = self.renew(id, subject, token, idle);
        let Some(Request { ask: Some(ask), state: RequestState::Live(seat), extras, .. }) =
            self.get(id).cloned()
        else {
            return renewed;
        };
        if !matches!(renewed, Said::Renewed(_)) || extras.borrow.is_some() {
            return renewed;
        }
        let minimums = self.matching(&ask).filter_map(|rule| match rule.effect {
            Effect::MinimumTtl(ttl) => Some(self.ttl(&Ask { ttl, ..ask })),
            _ => None,
        });
        let window = self.maintenance.saturating_sub(self.clock);
        let mut lasts =
            minimums.fold(window + window / 5 + self.ttl(&ask), u64::max).min(86_400_000);
        for (license, _) in &seat.parts {
            lasts = lasts.min(self.time_left(self.current(*license)).unwrap_or(lasts));
        }
        self.seat_mut(id).deadline = seat.deadline.max(self.clock + lasts);
        Said::Renewed(self.seat_mut(id).deadline)
    }

    /// Returns whether a renewal that reports this idle time is refused.
    pub(super) fn reclaims(&self, ask: &Ask, seat: &Seat, idle: u64) -> bool {
        let idle = idle.min(self.clock - seat.at);
        let is_awaited = || {
            let others =
                self.leases(ask.product).filter(|(it, seat)| it.id != ask.id && seat.reclaiming);
            let refused = self.refused.iter().filter(|(it, options, at)| {
                it.product == ask.product
                    && self.clock - at < 300_000
                    && !self.denies(it, options, None)
            });
            (self.level < 4 || self.serves(self.current(seat.parts[0].0)).is_ok())
                && (self.queue_of(ask.product).len() + refused.count()) as u64
                    > self.free(ask.product, &Vec::new()) + others.count() as u64
        };
        self.idle_timeouts(ask, seat)
            .any(|(timeout, if_waiting)| idle >= timeout && (!if_waiting || is_awaited()))
    }

    /// Returns each idle timeout of a lease, and whether it applies only while a request waits.
    /// From level 5, a timeout of that kind is at least the linger time.
    pub(super) fn idle_timeouts(&self, ask: &Ask, seat: &Seat) -> std::vec::IntoIter<(u64, bool)> {
        let edition = self.current(seat.parts[0].0);
        let terms = self.terms(edition);
        let lingers = self.level >= 5 && self.not_in_force_reason(edition).is_none();
        let timeouts = self.matching(ask).filter_map(|rule| match rule.effect {
            Effect::Idle { timeout, if_waiting } => {
                let linger = if if_waiting && lingers { terms.linger } else { 0 };
                Some((timeout.max(terms.idle_min).max(linger), if_waiting))
            }
            _ => None,
        });
        Vec::from_iter(timeouts).into_iter()
    }
}
