//! The table in which a kind of file lists the shapes of its fields.

/// The fields of each shape.
pub struct Shapes {
    pub maps: &'static [&'static str],
    pub lists_of_maps: &'static [&'static str],
    pub texts: &'static [&'static str],
    pub lists_of_texts: &'static [&'static str],
    pub booleans: &'static [&'static str],
    pub durations: &'static [&'static str],
    pub numbers: &'static [&'static str],
}
