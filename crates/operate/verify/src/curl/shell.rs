//! Splits a command line into words as Bash does, and refuses or marks what it would take a shell
//! to know.

use std::iter::Peekable;
use std::str::Chars;

use envoy_yaml::limits::check_count;

const CMD_QUOTING: &str = "is the quoting of Windows's cmd, which is not read: quote as in Bash, or choose \"Copy as cURL (bash)\"";

struct Splitter<'l> {
    letters: Peekable<Chars<'l>>,
    words: Vec<Word>,
    /// `None` between two words.
    word: Option<Vec<u8>>,
    /// The word has a `{` without quotes.
    has_brace: bool,
    unexpanded: Option<String>,
}

pub struct Word {
    pub text: String,
    /// Why `text` is not what a shell would make of the word.
    pub unexpanded: Option<String>,
}

/// Splits a command line into words, and resolves quotes and escapes. A word that a shell would
/// expand is marked, and other shell syntax is an error.
pub fn split(line: &str) -> Result<Vec<Word>, String> {
    let letters = line.chars().peekable();
    let mut splitter = Splitter {
        letters,
        words: Vec::new(),
        word: None,
        has_brace: false,
        unexpanded: None,
    };

    match splitter.read() {
        Ok(()) => Ok(splitter.words),
        // An expansion in the current word is the real cause: the `(` of `$(`, for example, only
        // looks like an error of its own.
        Err(why) => Err(splitter
            .unexpanded
            .take()
            .unwrap_or_else(|| splitter.with_preceding_option(why))),
    }
}

impl Splitter<'_> {
    /// Consumes the whole line, and collects its words.
    fn read(&mut self) -> Result<(), String> {
        while let Some(letter) = self.letters.next() {
            match letter {
                ' ' | '\t' | '\r' | '\n' => self.end_word()?,
                '#' if self.word.is_none() => {
                    while self.letters.next_if(|next| *next != '\n').is_some() {}
                }
                '\\' if self.skip_line_break() => {}
                '\\' => {
                    let escaped = self.letters.next().ok_or("it ends with a backslash")?;
                    self.push(escaped);
                }
                '\'' => self.read_single_quoted()?,
                '"' => self.read_double_quoted()?,
                '$' if self.letters.next_if_eq(&'\'').is_some() => self.read_ansi_c_quoted()?,
                // Bash translates `$"…"`, which changes nothing without a catalogue.
                '$' if self.letters.next_if_eq(&'"').is_some() => self.read_double_quoted()?,
                '^' if self
                    .letters
                    .peek()
                    .is_some_and(|next| "\"\r\n".contains(*next)) =>
                {
                    return Err(format!("^ {CMD_QUOTING}"));
                }
                // To a shell, `a=1&b=2` is a command and an assignment, which nobody means.
                '&' | ';' if self.word.is_some() && self.form_field_comes_next() => {
                    self.push(letter)
                }
                '|' | '&' | ';' | '<' | '>' | '(' | ')' => {
                    return Err(format!(
                        "{letter} is for the shell: give the curl command alone, or put the value in single quotes"
                    ));
                }
                ',' | '.' if self.has_brace && (letter == ',' || self.comes_next(".")) => {
                    return Err(
                        "a shell makes several words of {…}: put the value in single quotes"
                            .to_owned(),
                    );
                }
                _ => {
                    self.has_brace |= letter == '{';
                    self.push_and_mark_expansion(letter)?;
                }
            }
        }
        self.end_word()
    }

    /// Adds to an error the option that comes before it.
    fn with_preceding_option(&self, why: String) -> String {
        // Only the name of an option is sure to be no credential.
        let is_option =
            |word: &str| word.len() == 2 || word.starts_with("--") && !word.contains('=');

        if let Some(word) = self.words.last()
            && word.text.starts_with('-')
            && is_option(&word.text)
        {
            format!("after {}: {why}", word.text)
        } else {
            why
        }
    }

    fn push(&mut self, letter: char) {
        self.word
            .get_or_insert_default()
            .extend(letter.encode_utf8(&mut [0; 4]).bytes());
    }

    /// Finishes the current word, if there is one. Fails if it is not UTF-8 or has a NUL.
    fn end_word(&mut self) -> Result<(), String> {
        self.has_brace = false;
        let Some(bytes) = self.word.take() else {
            return Ok(());
        };
        let word = String::from_utf8(bytes)
            .ok()
            .filter(|word| !word.contains('\0'));
        let text = word
            .ok_or("$'…' has bytes that are no text: give such a body with --data-binary @FILE")?;

        self.words.push(Word {
            text,
            unexpanded: self.unexpanded.take(),
        });
        check_count(self.words.len(), "words").map_err(|limit| limit.to_string())
    }

    /// Consumes a line break (CR, LF or both) if one comes next, and returns whether it did.
    fn skip_line_break(&mut self) -> bool {
        // `|` and not `||`, so that both characters of CRLF are consumed.
        self.letters.next_if_eq(&'\r').is_some() | self.letters.next_if_eq(&'\n').is_some()
    }

    /// Whether `text` comes next.
    fn comes_next(&self, text: &str) -> bool {
        self.letters.clone().take(text.len()).eq(text.chars())
    }

    /// Whether the name of a form's field and its `=` come next.
    fn form_field_comes_next(&self) -> bool {
        let is_of_name = |letter: &char| letter.is_alphanumeric() || "_-.[]%".contains(*letter);
        self.letters.clone().find(|letter| !is_of_name(letter)) == Some('=')
    }

    /// Consumes the next character between quotes. It also begins a word, since even empty quotes
    /// do.
    fn next_in_quotes(&mut self) -> Result<char, String> {
        self.word.get_or_insert_default();
        self.letters
            .next()
            .ok_or_else(|| "a quote is not closed".to_owned())
    }

    fn read_single_quoted(&mut self) -> Result<(), String> {
        loop {
            match self.next_in_quotes()? {
                '\'' => return Ok(()),
                letter => self.push(letter),
            }
        }
    }

    /// Reads up to the closing double quote, and refuses the quoting of Windows's cmd.
    fn read_double_quoted(&mut self) -> Result<(), String> {
        loop {
            match self.next_in_quotes()? {
                '"' if self.letters.peek() == Some(&'"') => {
                    return Err(format!("\"\" {CMD_QUOTING}"));
                }
                '"' => return Ok(()),
                '^' if self.comes_next("\\^") || self.comes_next("%^") => {
                    return Err(format!("^ {CMD_QUOTING}"));
                }
                '\\' if self.skip_line_break() => {}
                '\\' => {
                    let escaped = self.letters.next_if(|next| "$`\"\\".contains(*next));
                    self.push(escaped.unwrap_or('\\'));
                }
                letter => self.push_and_mark_expansion(letter)?,
            }
        }
    }

    /// Adds a character, and marks the word if a shell would begin an expansion there.
    fn push_and_mark_expansion(&mut self, letter: char) -> Result<(), String> {
        if let Some(part) = self.expansion_at(letter)?
            && self.unexpanded.is_none()
        {
            let why = format!(
                "only a shell can expand {part}: write the value in its place, and text in single quotes"
            );
            self.unexpanded = Some(self.with_preceding_option(why));
        }

        self.push(letter);
        Ok(())
    }

    /// Returns the beginning of the shell expansion at `letter`, in a form that is safe to show in
    /// an error. Fails for a variable of Windows's cmd.
    fn expansion_at(&self, letter: char) -> Result<Option<String>, String> {
        let part = match (letter, self.letters.clone().next()) {
            ('`', _) => "`".to_owned(),
            ('$', Some(open @ ('(' | '{' | '['))) => format!("${open}…"),
            ('$', Some(next)) if next.is_ascii_alphanumeric() || "_@*#?$!-".contains(next) => {
                // A name in lower case is not shown, since it may be the rest of a password.
                let name = self.variable_name();
                let after_name = self.letters.clone().nth(name.len());
                let is_whole = after_name.is_none_or(|next| !next.is_ascii_lowercase());
                if is_whole && !name.is_empty() {
                    format!("${name}")
                } else {
                    "$…".to_owned()
                }
            }
            ('%', Some(next))
                if next.is_ascii_uppercase() && self.is_variable_of_cmd(&self.variable_name()) =>
            {
                return Err(format!(
                    "%{}% is a variable of Windows's cmd: write its value in its place",
                    self.variable_name()
                ));
            }
            _ => return Ok(None),
        };

        Ok(Some(part))
    }

    /// The capitals, digits and underscores that come next.
    fn variable_name(&self) -> String {
        self.letters
            .clone()
            .take_while(|next| next.is_ascii_uppercase() || next.is_ascii_digit() || *next == '_')
            .collect()
    }

    /// Whether the `%` just read begins `%NAME%`, and not two escapes of a URL such as `%C3%A9`.
    fn is_variable_of_cmd(&self, name: &str) -> bool {
        let begins_escape = |at| {
            self.letters
                .clone()
                .skip(at)
                .take(2)
                .filter(char::is_ascii_hexdigit)
                .count()
                == 2
        };
        self.letters.clone().nth(name.len()) == Some('%')
            && !(begins_escape(0) && begins_escape(name.len() + 1))
    }

    /// Reads the rest of `$'…'`, which browsers write for a value with a quote, a `!` or a control
    /// character.
    fn read_ansi_c_quoted(&mut self) -> Result<(), String> {
        loop {
            match self.next_in_quotes()? {
                '\'' => return Ok(()),
                '\\' => self.read_escape()?,
                letter => self.push(letter),
            }
        }
    }

    /// Reads what follows a backslash in `$'…'`, and adds the character or byte that it stands for.
    fn read_escape(&mut self) -> Result<(), String> {
        let wrong = |kind| format!("\\{kind} in $'…' is not read: write the character itself");
        if let Some(number) = self.read_number(8, 3) {
            self.word
                .get_or_insert_default()
                .push(u8::try_from(number).map_err(|_| wrong('7'))?);
            return Ok(());
        }

        let letter = match self.next_in_quotes()? {
            'x' => {
                let byte = self
                    .read_number(16, 2)
                    .and_then(|number| u8::try_from(number).ok());
                self.word
                    .get_or_insert_default()
                    .push(byte.ok_or_else(|| wrong('x'))?);
                return Ok(());
            }
            kind @ ('u' | 'U') => {
                let number = self.read_number(16, if kind == 'u' { 4 } else { 8 });
                number.and_then(char::from_u32).ok_or_else(|| wrong(kind))?
            }
            'c' => return Err(wrong('c')),
            'a' => '\x07',
            'b' => '\x08',
            'e' | 'E' => '\x1b',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            same @ ('\\' | '\'' | '"' | '?') => same,
            other => {
                self.push('\\');
                other
            }
        };

        self.push(letter);
        Ok(())
    }

    /// Consumes up to `max_digits` digits, and returns their value. `None` if no digit comes next.
    fn read_number(&mut self, radix: u32, max_digits: usize) -> Option<u32> {
        let digits = std::iter::from_fn(|| self.letters.next_if(|next| next.is_digit(radix)));
        u32::from_str_radix(&digits.take(max_digits).collect::<String>(), radix).ok()
    }
}
