//! Splits an options file into directives: encodings, comments, quotes and continuations.

/// One logical line.
#[derive(Debug, Default)]
pub(super) struct Directive {
    /// Where it begins.
    pub(super) line: u32,
    /// Never empty.
    pub(super) words: Vec<String>,
    /// The comments above and inside it.
    pub(super) comments: Vec<String>,
    /// The number and first word of each further line.
    pub(super) continuations: Vec<(u32, String)>,
    pub(super) has_inline_comment: bool,
    pub(super) has_open_quote: bool,
    /// The line's code page, if a word depends on that guess.
    pub(super) guessed_encoding: Option<&'static str>,
    /// Set if another code page is as likely.
    pub(super) ambiguity: Option<input::Ambiguity>,
}

pub(super) fn split(bytes: &[u8]) -> Vec<Directive> {
    let file = input::to_utf8(bytes);
    // Classic Mac OS ends lines with CR alone.
    let lines = file.split(|byte| *byte == b'\n');
    let lines = lines.flat_map(|line| line.trim_ascii_end().split(|byte| *byte == b'\r'));
    let (mut directives, mut current) = (Vec::new(), Directive::default());
    for (number, line) in (1..).zip(lines.chain([&b""[..]])) {
        // Each line has its own encoding, because different editors may have added them.
        let input::Text { text, guessed, ambiguity } = input::to_text(line);
        // Concatenated files have marks in the middle, and DOS editors end with Ctrl-Z.
        let text = common::text::without_invisible(&text).replace('\u{1a}', "");
        let continued = text.trim_end().strip_suffix('\\');
        let known = current.words.len();
        if known == 0 {
            current.line = number;
        }
        current.read(continued.unwrap_or(&text));
        if known > 0
            && let Some(word) = current.words.get(known)
        {
            current.continuations.push((number, word.clone()));
        }
        if !current.words[known..].iter().all(|word| word.is_ascii()) {
            current.guessed_encoding = current.guessed_encoding.or(guessed);
            current.ambiguity = current.ambiguity.or(ambiguity);
        }
        if continued.is_none() && !current.words.is_empty() {
            directives.push(std::mem::take(&mut current));
        }
    }
    directives
}

impl Directive {
    pub(super) fn keyword(&self) -> String {
        self.words[0].to_ascii_uppercase()
    }

    fn read(&mut self, text: &str) {
        let (mut word, mut in_quotes) = (None::<String>, false);
        for (at, character) in text.char_indices() {
            match character {
                '"' | '\u{201c}' | '\u{201d}' => {
                    in_quotes = !in_quotes;
                    word.get_or_insert_default();
                }
                '#' if word.is_none() => {
                    self.has_inline_comment |= !self.words.is_empty();
                    self.comments.push(text[at..].trim_end().replace(char::is_control, " "));
                    break;
                }
                _ if character.is_whitespace() && !in_quotes => self.words.extend(word.take()),
                _ => word.get_or_insert_default().push(character),
            }
        }
        self.words.extend(word);
        self.has_open_quote |= in_quotes;
    }
}
