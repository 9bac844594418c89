//! Which versions of Redis let a script write despite `min-replicas-to-write`.

pub const TOO_OLD: &str = "its scripts ignore min-replicas-to-write, so a former primary can accept claims and lose them: use 6.0.17, \
    6.2.7 or newer";

/// Whether scripts on a server with this `redis_version` ignore `min-replicas-to-write`.
///
/// Such a server accepts claims as a former primary, and loses them when it becomes a replica. The
/// check came with 6.0.17, 6.2.7 and 7.0. A version that can't be read proves nothing and gives
/// `false`.
#[must_use]
pub fn ignores_min_replicas(version: &str) -> bool {
    let mut numbers = version.trim().split('.');
    let major = numbers.next().and_then(leading_number);
    let minor = numbers.next().and_then(leading_number);
    let patch = numbers.next().and_then(leading_number);

    match (major, minor, patch) {
        (Some(..=5), Some(_), Some(_)) => true,
        (Some(6), Some(0), Some(patch)) => patch < 17,
        (Some(6), Some(minor), Some(patch)) => (minor, patch) < (2, 7),
        _ => false,
    }
}

/// Parses the digits that `part` begins with. A vendor may append to the last number, as in
/// "6.2.6-r1".
fn leading_number(part: &str) -> Option<u32> {
    let digits = part
        .split(|character: char| !character.is_ascii_digit())
        .next()?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_before_6_0_17_and_6_2_7_ignore_min_replicas() {
        for version in [
            "5.0.14", "6.0.0", "6.0.16", "6.1.242", "6.2.0", "6.2.6", "6.2.6-r1", "6.2.6\r",
        ] {
            assert!(ignores_min_replicas(version), "{version}");
        }
        for version in [
            "6.0.17",
            "6.0.20",
            "6.2.7",
            "6.2.14",
            "7.0.0",
            "7.2.4",
            "8.0.2",
            "255.255.255",
        ] {
            assert!(!ignores_min_replicas(version), "{version}");
        }
    }

    #[test]
    fn an_unreadable_version_gives_no_warning() {
        for version in [
            "",
            "6",
            "6.2",
            "6.x.1",
            "unstable",
            "6.2.99999999999999999999",
            "..",
            "é.é.é",
        ] {
            assert!(!ignores_min_replicas(version), "{version}");
        }
    }
}
