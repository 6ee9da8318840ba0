//! The drill's report as one HTML page, with a picture of every scenario's
//! worst repeat. Nothing in it is fetched from elsewhere.

use askama::Template;

use super::record::{Mark, Spread};
use super::report::{COLUMNS, Judged, Repeat, Report};

/// The size of one strip of a chart. The template's `viewBox` has room for two.
const WIDTH: f64 = 1_000.0;
const HEIGHT: f64 = 60.0;

#[derive(Template)]
#[template(path = "drill.html")]
struct Page<'a> {
    report: &'a Report,
}

/// The page.
pub(super) fn render(report: &Report) -> String {
    Page { report }.to_string()
}

impl Judged {
    fn spreads(&self) -> [Spread; 3] {
        [self.grant_gap_ms, self.renewal_gap_ms, self.slowest_ms]
    }

    fn worst(&self) -> Option<&Repeat> {
        self.repeats.iter().max_by_key(|repeat| repeat.felt.grant_gap_ms)
    }
}

impl Repeat {
    /// The class, x, y, width and height of each bar.
    fn bars(&self) -> Vec<(&'static str, [f64; 4])> {
        let most = self.grants.iter().chain(&self.renewals).copied().max().unwrap_or(0).max(1);
        let (width, mut bars) = ((self.x(self.step_ms) - 0.3).max(0.3), Vec::new());
        let strips =
            [("grants", &self.grants, HEIGHT), ("renewals", &self.renewals, 2.0 * HEIGHT + 4.0)];
        for (class, counts, bottom) in strips {
            for (step, count) in (0..).zip(counts).filter(|(_, count)| **count > 0) {
                let height = f64::from(*count) / f64::from(most) * HEIGHT;
                bars.push((class, [self.x(step * self.step_ms), bottom - height, width, height]));
            }
        }
        bars
    }

    fn x_of(&self, mark: &Mark) -> f64 {
        self.x(mark.at_ms).min(WIDTH)
    }

    fn x(&self, ms: u64) -> f64 {
        ms as f64 / self.span_ms.max(1) as f64 * WIDTH
    }
}

#[cfg(test)]
mod tests {
    use super::super::played::NotPlayed;
    use super::super::record::Felt;
    use super::*;

    #[test]
    fn a_page_shows_the_worst_repeat_and_escapes_what_it_is_told() {
        let repeat = |gap, what: &str| Repeat {
            felt: Felt { grant_gap_ms: gap, ..Felt::default() },
            marks: vec![Mark { at_ms: 10, what: what.to_owned() }],
            span_ms: 100,
            step_ms: 50,
            grants: vec![3, 0],
            renewals: vec![1, 1],
        };
        let outcome = Judged {
            scenario: "leader-killed",
            grant_gap_ms: Spread { p50: 1, p99: 2, max: 3 },
            broken: vec!["a <b> & c".to_owned()],
            repeats: vec![repeat(5, "mild"), repeat(9, "<worst>")],
            ..Judged::default()
        };
        let report = Report {
            installation: "lab".to_owned(),
            version: "0",
            engine: "embedded".to_owned(),
            repeats: 2,
            scenarios: vec![outcome],
            not_played: vec![NotPlayed { scenario: "clock-off", why: "no <cc>".to_owned() }],
            history_broken: None,
            seconds: 1,
        };
        let page = render(&report);
        assert!(page.contains("&#60;worst&#62;") && !page.contains("mild"));
        assert!(page.contains("a &#60;b&#62; &#38; c") && page.contains("1 / 2 / 3"));
        assert!(page.contains("clock-off: not run: no &#60;cc&#62;"));
        assert_eq!(page.matches("<rect class=\"grants\" x").count(), 1);
        assert!(page.contains(r#"x="0.0" y="0.0" width="499.7" height="60.0""#));
        assert!(page.contains(r#"x1="100.0""#) && page.contains("<li>0.010 s: "));
        assert!(!page.contains("http"), "the page fetches nothing");
    }
}
