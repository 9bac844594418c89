//! Writes the Wasm module to a file.

use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::folder::replace_file::{Staged, no_new_file};

/// Prepares to write the module to `file`, unless that holds something else.
pub fn stage(module: &[u8], file: &Path) -> io::Result<Staged> {
    let file = fs::canonicalize(file).or_else(|_| std::path::absolute(file))?;
    if file.exists() && !is_replaceable(&file)? {
        return Err(io::Error::other(
            "it exists and is not a Wasm module; name another file",
        ));
    }

    let mut new = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))
        .map_err(|error| no_new_file(&error))?;
    new.write_all(module)?;
    // Envoy often runs as another user.
    new.as_file()
        .set_permissions(Permissions::from_mode(0o644))?;
    Ok(Staged::new(new, file))
}

fn is_replaceable(file: &Path) -> io::Result<bool> {
    if !file.is_file() {
        return Ok(false);
    }

    let mut beginning = Vec::new();
    fs::File::open(file)?.take(4).read_to_end(&mut beginning)?;
    Ok(beginning.is_empty() || beginning == b"\0asm")
}
