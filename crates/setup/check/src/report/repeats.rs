//! Groups equal messages for the text output, so that a large file doesn't print one sentence for
//! each route.

use std::collections::HashMap;
use std::hash::Hash;

use super::Finding;

/// So many equal messages are each printed. Of more, the first names so many others.
const FEW: usize = 3;

/// A message to print, and the equal ones that it stands for.
pub struct Group<T> {
    pub first: T,
    others: Vec<T>,
}

/// Groups the items that have the same `text`, where the first of them stands.
pub fn group<T: Copy, K: Eq + Hash>(items: &[T], text: impl Fn(T) -> K) -> Vec<Group<T>> {
    let mut by_text: HashMap<K, Vec<T>> = HashMap::new();
    for &item in items {
        by_text.entry(text(item)).or_default().push(item);
    }

    let mut groups = Vec::new();
    for &first in items {
        let key = text(first);
        let Some(equal) = by_text.get(&key) else {
            continue;
        };

        let mut others = Vec::new();
        if equal.len() > FEW {
            others.extend(equal.iter().skip(1).copied());
            by_text.remove(&key);
        }
        groups.push(Group { first, others });
    }
    groups
}

/// Groups the findings that differ only in their place.
pub fn group_findings(findings: &[Finding]) -> Vec<Group<&Finding>> {
    group(&Vec::from_iter(findings), |finding| {
        let message = if finding.cluster.is_some() {
            None
        } else if finding.is_line_in_message {
            Some(finding.single_message())
        } else {
            Some(finding.message.clone())
        };
        (finding.severity, finding.code, message, &finding.advice)
    })
}

impl Group<&Finding> {
    /// Like [`Finding::describe`]. It names only lines of the user's file, since a generated file
    /// may not get written.
    pub fn describe(&self) -> String {
        let line = |finding: &Finding| finding.line_name().filter(|_| finding.is_line_in_message);
        self.first.describe() + &self.describe_others(line)
    }
}

impl<T: Copy> Group<T> {
    /// A further line that counts the others, and names a few. It is empty if there are none.
    pub fn describe_others(&self, name: impl Fn(T) -> Option<String>) -> String {
        let count = self.others.len();
        if count == 0 {
            return String::new();
        }

        let names: Vec<String> = self
            .others
            .iter()
            .copied()
            .filter_map(name)
            .take(FEW)
            .collect();
        let examples = match names.len() {
            0 => String::new(),
            named if named == count => format!(": {}", names.join(", ")),
            _ => format!(", such as {}", names.join(", ")),
        };
        format!("\n  the same applies to {count} more places{examples}")
    }
}
