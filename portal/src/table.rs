//! A report's rows, for pages, JSON and CSV.

use common::text::csv_field;
use serde_json::{Value, json};

pub(crate) struct Table {
    pub columns: Vec<&'static str>,
    pub rows: Vec<Vec<Value>>,
    /// Findings and totals.
    pub notes: Vec<String>,
}

impl Table {
    /// Takes the space-separated `columns` from each object.
    pub(crate) fn new(columns: &'static str, objects: impl IntoIterator<Item = Value>) -> Self {
        let columns: Vec<_> = columns.split_whitespace().collect();
        let row = |mut object: Value| columns.iter().map(|name| object[*name].take()).collect();
        Self { rows: objects.into_iter().map(row).collect(), columns, notes: Vec::new() }
    }

    /// Removes these columns.
    pub(crate) fn hide(&mut self, names: &[&str]) {
        while let Some(index) = self.columns.iter().position(|it| names.contains(it)) {
            self.columns.remove(index);
            self.rows.iter_mut().for_each(|row| _ = row.remove(index));
        }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = Value> {
        self.rows.iter().map(|row| self.columns.iter().copied().zip(row.iter().cloned()).collect())
    }

    pub(crate) fn json(&self) -> Value {
        json!({"rows": Value::from_iter(self.objects()), "notes": self.notes})
    }

    /// Text that a spreadsheet would run as a formula is escaped.
    pub(crate) fn csv(&self) -> String {
        const IN_MEMORY: &str = "rows of equal length are written to memory";
        let mut writer = csv::Writer::from_writer(Vec::new());
        writer.write_record(&self.columns).expect(IN_MEMORY);
        for row in &self.rows {
            let field = |cell: &Value| match cell {
                Value::Number(number) => number.to_string(),
                other => csv_field(&text(other)),
            };
            writer.write_record(row.iter().map(field)).expect(IN_MEMORY);
        }
        String::from_utf8_lossy(&writer.into_inner().expect(IN_MEMORY)).into_owned()
    }
}

pub(crate) fn text(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::Bool(flag) => if *flag { "yes" } else { "no" }.into(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    }
}
