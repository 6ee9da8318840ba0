//! The id of a board's processor, which one kernel can show differently from the next.
//!
//! A kernel update can move it from `soc0` to `soc1`. For an i.MX 8M Plus, newer kernels put 16
//! more digits before the 16 that older ones print (`drivers/soc/imx/soc-imx8m.c`).

use std::path::Path;
use std::{fmt, fs};

use license::hostseal::{SealRefusal, SealedContainer};
use license::sort::sort_by_key;
use license::traits::{Trait, TraitKind, Traits};

use crate::fingerprint::is_shared;
use crate::sysfs::value;
use crate::value::identifier;

pub(crate) const LABEL: &str = "processor id";
/// Starts the label of a long id's second trait. The seal keeps it for a kernel that is rolled back.
pub(crate) const HIGH_HALF: &str = "processor id, high half ";
const HALF_DIGITS: usize = 16;

/// The ids that a board shows, the best first: `soc0`, the device tree, and the other `socX`.
/// Release 0.1.4 reads only the first two, and a board must keep the id that it got there.
#[derive(Clone, Default)]
pub(crate) struct Processor(Vec<Id>);

#[derive(Clone)]
struct Id {
    text: String,
    /// The `X` of `socX`. `None` for the device tree.
    soc: Option<u32>,
    /// Its low half identifies the board alone. That is not known of other chips.
    is_imx8mp: bool,
}

impl Processor {
    pub(crate) fn here() -> Self {
        if cfg!(any(windows, target_os = "macos")) {
            return Self::default();
        }
        Self::read("/sys".as_ref())
    }

    pub(crate) fn read(sys: &Path) -> Self {
        let devices = fs::read_dir(sys.join("devices")).into_iter().flatten().flatten();
        let socs = devices.filter_map(|device| {
            let soc = device.file_name().to_str()?.strip_prefix("soc")?.parse().ok()?;
            let is_imx8mp = value(&device.path().join("soc_id")).is_some_and(|it| it == b"i.mx8mp");
            Id::read(&device.path().join("serial_number"), Some(soc), is_imx8mp)
        });
        let in_tree = Id::read(&sys.join("firmware/devicetree/base/serial-number"), None, false);
        let mut ids: Vec<Id> = socs.chain(in_tree).collect();
        sort_by_key(&mut ids, |id| (id.soc != Some(0), id.soc));
        Self(ids)
    }

    /// What a new container is sealed to.
    pub(crate) fn traits(&self) -> Vec<Trait> {
        self.0.first().map(Id::traits).unwrap_or_default()
    }

    /// What vendors and servers are told too, because they may know the board from another kernel.
    /// The device tree is left out, because boards with different chips may share its number.
    pub(crate) fn aliases(&self) -> Vec<Trait> {
        let Some(id) = self.0.iter().find(|id| id.soc.is_some()) else { return Vec::new() };
        [id.traits(), traits_of(id.lasting(), LABEL)].concat()
    }

    /// For a value that is derived from one id only. A board that had none in 0.1.4 gains none.
    pub(crate) fn lasting_traits(&self) -> Vec<Trait> {
        let first = self.0.first().filter(|id| matches!(id.soc, Some(0) | None));
        first.map(|id| traits_of(id.lasting(), LABEL)).unwrap_or_default()
    }

    /// The id in the form that this container is sealed to, if it is this board's.
    pub(crate) fn as_sealed(&self, sealed: &SealedContainer) -> Option<Vec<Trait>> {
        let high = sealed.traits().find_map(|(label, _)| label.strip_prefix(HIGH_HALF));
        let forms = self.0.iter().flat_map(|id| {
            let short = id.halves().map(|(_, low)| traits_of(low, LABEL));
            let long = high.filter(|_| id.text.len() == HALF_DIGITS);
            let long = long.map(|high| Id { text: format!("{high}{}", id.text), ..id.clone() });
            [Some(id.traits()), short, long.as_ref().map(Id::traits)]
        });
        forms.flatten().find(|form| match sealed.open(&Traits::all(form.clone())) {
            Err(SealRefusal::OtherHost(other)) => other.found > 0,
            _ => true,
        })
    }
}

impl fmt::Debug for Processor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Its ids are part of a key.
        f.write_str("Processor")
    }
}

impl Id {
    /// `None` if many boards have this id.
    fn read(file: &Path, soc: Option<u32>, is_imx8mp: bool) -> Option<Self> {
        // A device tree's strings end with NUL.
        let id = identifier(fs::read_to_string(file).ok()?.trim_end_matches('\0'))?;
        let text = String::from_utf8(id).ok()?;
        let is_own = !is_shared(&Trait::new(TraitKind::Board, LABEL, text.as_str()));
        is_own.then_some(Self { text, soc, is_imx8mp })
    }

    fn halves(&self) -> Option<(&str, &str)> {
        self.text.split_at_checked(HALF_DIGITS).filter(|(_, low)| low.len() == HALF_DIGITS)
    }

    /// The part that every kernel shows.
    fn lasting(&self) -> &str {
        self.halves().filter(|_| self.is_imx8mp).map_or(&self.text, |(_, low)| low)
    }

    fn traits(&self) -> Vec<Trait> {
        match self.halves().filter(|_| self.is_imx8mp) {
            Some((high, _)) => traits_of(&self.text, &format!("{HIGH_HALF}{high}")),
            None => traits_of(&self.text, LABEL),
        }
    }
}

/// Two board traits, which weigh as much as a machine id and so can stand in for it.
pub(crate) fn traits_of(id: &str, second_label: &str) -> Vec<Trait> {
    vec![
        Trait::new(TraitKind::Board, LABEL, format!("{id} 1")),
        Trait::new(TraitKind::Board, second_label, format!("{id} 2")),
    ]
}

pub(crate) fn is_processor(shown: &Trait) -> bool {
    shown.label().starts_with(LABEL)
}

/// The traits with this processor id in place of any other. It follows the machine id.
pub(crate) fn with_processor(mut shown: Vec<Trait>, processor: Vec<Trait>) -> Vec<Trait> {
    shown.retain(|it| !is_processor(it));
    let at = shown.iter().take_while(|it| it.kind() == TraitKind::MachineId).count();
    shown.splice(at..at, processor);
    shown
}
