//! The options in a word of a curl command line.

/// Short options that take a value.
const WITH_VALUE: &str = "AbcCdDeEFHKmoPQrtTuUwxXyYz";

/// Splits `-sSXPOST` into the options `-s`, `-S` and `-X`, and the value `POST`.
pub fn options_in(word: &str) -> (Vec<String>, Option<String>) {
    let Some(letters) = word
        .strip_prefix('-')
        .filter(|rest| !rest.is_empty() && !rest.starts_with('-'))
    else {
        return (vec![word.to_owned()], None);
    };

    let mut options = Vec::new();
    let mut letters = letters.chars();
    for letter in letters.by_ref() {
        options.push(format!("-{letter}"));
        if WITH_VALUE.contains(letter) {
            break;
        }
    }

    let value = letters.as_str();
    (options, (!value.is_empty()).then(|| value.to_owned()))
}
