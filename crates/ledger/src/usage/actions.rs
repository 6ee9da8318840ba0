//! The audit log of operator actions.

use license::product::WallTime;
use serde::{Deserialize, Serialize};

use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::ACTIONS_KEPT;
use crate::name::Subject;
use crate::usage::detail::Detail;

/// A change made by an operator. Strings above their limits are truncated when it is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    /// The operator's credential.
    pub by: Subject,
    /// The person that the credential acted for; up to 256 bytes.
    pub person: Option<String>,
    /// What was done, such as `install-license`; up to 64 bytes.
    pub action: String,
    /// The object of the action; up to 512 bytes.
    pub detail: String,
}

impl Ledger {
    /// Returns the latest operator actions with their dates, newest first. Older ones are only in
    /// the usage history.
    pub fn actions(&self) -> impl Iterator<Item = (Option<WallTime>, &Action)> {
        self.state.tagged.actions.iter().rev().map(|(_, (date, action))| (*date, action))
    }

    /// Records a raise or a restore that has ended at level 7 or above. Its entry cannot hold a
    /// [`Command::RecordChange`](crate::command::Command), because it was written below that level.
    pub(crate) fn record_level_change(
        &mut self,
        by: &Subject,
        action: &str,
        detail: String,
        entry: &mut Entry,
    ) {
        if self.level() >= Level::SEVEN {
            let action = Action { by: by.clone(), person: None, action: action.into(), detail };
            self.record_action(&action, entry);
        }
    }

    pub(crate) fn record_action(&mut self, body: &Action, entry: &mut Entry) {
        let action = Action {
            by: body.by.clone(),
            person: body.person.as_deref().map(|person| truncate_text(person, 256)),
            action: truncate_text(&body.action, 64),
            detail: truncate_text(&body.detail, 512),
        };
        let date = self.wall();
        let actions = &mut self.state.tagged.actions;
        let number = actions.iter().next_back().map_or(0, |(last, _)| last + 1);
        actions.insert(number, (date, action.clone()));
        if actions.len() > ACTIONS_KEPT {
            self.drop_oldest_action();
        }
        entry.note_detail(Detail::Action(action));
    }
}

/// Truncates `text` to `bytes`. Also replaces control characters, because terminals show the text.
fn truncate_text(text: &str, bytes: usize) -> String {
    let kept = text.char_indices().take_while(|(at, next)| at + next.len_utf8() <= bytes);
    kept.map(|(_, next)| if next.is_control() { ' ' } else { next }).collect()
}
