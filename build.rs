//! Puts the functions of `src/host/pause_status.rs` and `src/host/queues.rs` in front of the
//! proxy-wasm crate's callbacks.
//!
//! The linker's `--wrap` does that, but exports each wrapper under its own name, where Envoy
//! doesn't look. Stable Rust can't give a function an export name that differs from its symbol. An
//! object file can, so this script writes one for each callback.

use std::path::PathBuf;
use std::{env, fs, io};

/// Each callback with the numbers of its parameters and results, which are all `i32`.
const CALLBACKS: [(&str, u8, u8); 4] = [
    ("proxy_on_request_headers", 3, 1),
    ("proxy_on_response_headers", 3, 1),
    ("proxy_on_response_body", 3, 1),
    ("proxy_on_queue_ready", 2, 0),
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var_os("CARGO_CFG_TARGET_ARCH").is_none_or(|arch| arch != "wasm32") {
        return Ok(());
    }
    let folder = PathBuf::from(
        env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?,
    );
    for (callback, parameters, results) in CALLBACKS {
        let file = folder.join(format!("{callback}.o"));
        fs::write(
            &file,
            export_as(callback, &format!("__wrap_{callback}"), parameters, results)?,
        )?;
        println!("cargo::rustc-link-arg-cdylib=--wrap={callback}");
        println!("cargo::rustc-link-arg-cdylib={}", file.display());
    }
    Ok(())
}

/// Returns an object file that exports the callback `symbol` as `name`. Its last two sections are
/// described in <https://github.com/WebAssembly/tool-conventions/blob/main/Linking.md>.
fn export_as(name: &str, symbol: &str, parameters: u8, results: u8) -> io::Result<Vec<u8>> {
    const FUNCTION: u8 = 0;
    const I32: u8 = 0x7f;
    const UNDEFINED: u8 = 0x10;
    const EXPORTED: u8 = 0x20;
    const SYMBOL_TABLE: u8 = 8;
    // No locals, `local.get` for each argument, `call` with five bytes for the linker to fill in,
    // and `end`.
    let arguments = (0..parameters).flat_map(|index| [0x20, index]);
    let body: Vec<u8> = [0]
        .into_iter()
        .chain(arguments)
        .chain([0x10, 0x80, 0x80, 0x80, 0x80, 0, 0x0b])
        .collect();
    let types = |count: u8| sized(&vec![I32; count.into()]);
    let text = |text: &str| sized(text.as_bytes());
    let own_symbol = text(&format!("__export_{name}"))?;
    let symbols = [
        &[2, FUNCTION, UNDEFINED, 0, FUNCTION, EXPORTED, 1][..],
        &own_symbol,
    ]
    .concat();
    let sections = [
        // (type (func (param i32 …) (result i32 …)))
        (
            1,
            [vec![1, 0x60], types(parameters)?, types(results)?].concat(),
        ),
        // (import "env" symbol (func (type 0)))
        (
            2,
            [vec![1], text("env")?, text(symbol)?, vec![FUNCTION, 0]].concat(),
        ),
        // (func (type 0))
        (3, vec![1, 0]),
        // (export name (func 1))
        (7, [vec![1], text(name)?, vec![FUNCTION, 1]].concat()),
        (10, [vec![1], sized(&body)?].concat()),
        (
            0,
            [text("linking")?, vec![2, SYMBOL_TABLE], sized(&symbols)?].concat(),
        ),
        // The fifth section has one relocation: the index of the first symbol's function, at the
        // `call` behind the arguments.
        (
            0,
            [text("reloc.CODE")?, vec![4, 1, 0, 4 + 2 * parameters, 0]].concat(),
        ),
    ];
    let mut object = b"\0asm\x01\0\0\0".to_vec();
    for (id, content) in sections {
        object.push(id);
        object.extend(sized(&content)?);
    }
    Ok(object)
}

/// Prefixes the length, which takes one byte below 128.
fn sized(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = i8::try_from(bytes.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes(), bytes].concat())
}
