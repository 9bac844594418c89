//! Puts free ports in place of those that a page names.

use std::collections::BTreeMap;

use testkit::Port;

#[derive(Default)]
pub struct Ports {
    /// The real port for each one that the page shows.
    real: BTreeMap<u16, u16>,
    reserved: Vec<Port>,
}

impl Ports {
    pub fn reserve(&mut self, shown: u16) {
        self.real
            .entry(shown)
            .or_insert_with(|| self.reserved.push_mut(Port::new()).number());
    }

    /// For a server that has its port already.
    pub fn insert(&mut self, shown: u16, real: u16) {
        self.real.insert(shown, real);
    }

    pub fn real(&self, shown: u16) -> u16 {
        self.real[&shown]
    }

    /// Replaces each word that is one of the ports.
    pub fn replace(&self, text: &str) -> String {
        // Runs of letters and digits alternate with runs of other bytes, so no text is lost.
        let words = text
            .as_bytes()
            .chunk_by(|a, b| a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric());
        let real = |word: &str| Some(self.real.get(&word.parse().ok()?)?.to_string());
        let words = words.map(|word| std::str::from_utf8(word).unwrap());
        words
            .map(|word| real(word).unwrap_or_else(|| word.to_owned()))
            .collect()
    }
}
