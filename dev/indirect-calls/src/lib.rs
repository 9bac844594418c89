//! Sends a module's calls of all but its smallest functions through its table.
//!
//! Envoy's V8 optimizes the whole module at the start, and inlines direct calls however cold they
//! are. It leaves indirect calls alone. See decision 22 in `docs/dev/decisions.md`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use wasm_encoder::{
    CodeSection, ConstExpr, ElementSection, Elements, InstructionSink, Module, RawSection, RefType,
    TableSection, TableType,
};
use wasmparser::{
    ElementSectionReader, FunctionBody, Operator, Parser, Payload, TableInit, TypeRef,
};

/// A smaller function is cheap to inline, and a call would cost more than its body.
const MIN_CALLEE_BYTES: usize = 40;

/// The module's only table.
const TABLE: u32 = 0;

/// Why a module can't be rewritten.
#[derive(Debug)]
pub enum Error {
    /// It is not Wasm.
    Malformed(wasmparser::Error),
    /// It has another shape than the linker gives ours.
    Unsupported(&'static str),
}

/// Returns the module with indirect calls. The same input gives the same bytes.
pub fn rewrite(module: &[u8]) -> Result<Vec<u8>, Error> {
    let payloads: Vec<Payload<'_>> = Parser::new(0).parse_all(module).collect::<Result<_, _>>()?;
    let functions = Functions::read(&payloads)?;
    let mut slots = Slots::behind(table_size(&payloads)?);

    let mut code = CodeSection::new();
    for body in &functions.bodies {
        code.raw(&rewrite_body(module, body, &functions, &mut slots)?);
    }

    let mut rewritten = Module::new();
    for payload in &payloads {
        if let Payload::TableSection(_) = payload {
            rewritten.section(&slots.table());
        } else if let Payload::ElementSection(segments) = payload {
            rewritten.section(&slots.elements(module, segments)?);
        } else if let Payload::CodeSectionStart { .. } = payload {
            rewritten.section(&code);
        } else if let Some((id, range)) = payload.as_section() {
            let data = bytes_at(module, range)?;
            rewritten.section(&RawSection { id, data });
        }
    }

    Ok(rewritten.finish())
}

fn rewrite_body(
    module: &[u8],
    body: &FunctionBody<'_>,
    functions: &Functions<'_>,
    slots: &mut Slots,
) -> Result<Vec<u8>, Error> {
    let mut rewritten = Vec::new();
    let mut copied_to = body.range().start;
    let mut operators = body.get_operators_reader()?;

    while !operators.eof() {
        let (operator, start) = operators.read_with_offset()?;
        let Operator::Call { function_index } = operator else {
            continue;
        };
        let Some(type_index) = functions.type_if_large(function_index) else {
            continue;
        };

        rewritten.extend(bytes_at(module, copied_to..start)?);
        InstructionSink::new(&mut rewritten)
            .i32_const(slots.slot_of(function_index).cast_signed())
            .call_indirect(TABLE, type_index);
        copied_to = operators.original_position();
    }

    rewritten.extend(bytes_at(module, copied_to..body.range().end)?);
    Ok(rewritten)
}

/// Returns the size of the module's table, after a check that it can take more functions.
fn table_size(payloads: &[Payload<'_>]) -> Result<u32, Error> {
    let mut tables = Vec::new();
    let mut has_elements = false;
    for payload in payloads {
        if let Payload::TableSection(section) = payload {
            for table in section.clone() {
                tables.push(table?);
            }
        }
        has_elements |= matches!(payload, Payload::ElementSection(_));
    }

    let [table] = tables.as_slice() else {
        return Err(Error::Unsupported("it must define exactly one table"));
    };
    let is_plain = table.ty.element_type == wasmparser::RefType::FUNCREF
        && !table.ty.table64
        && matches!(table.init, TableInit::RefNull);
    let is_fixed = table.ty.maximum == Some(table.ty.initial);
    if !(is_plain && is_fixed && has_elements) {
        return Err(Error::Unsupported(
            "its table must hold functions, and have a fixed size",
        ));
    }

    u32::try_from(table.ty.initial).map_err(|_| Error::Unsupported("its table is too large"))
}

fn bytes_at(module: &[u8], range: Range<u64>) -> Result<&[u8], Error> {
    module
        .get(range.start as usize..range.end as usize)
        .ok_or(Error::Unsupported("a section ends behind the module"))
}

/// A module's functions. The imported ones have the first indexes.
struct Functions<'a> {
    imported: u32,
    type_indexes: Vec<u32>,
    bodies: Vec<FunctionBody<'a>>,
}

impl<'a> Functions<'a> {
    fn read(payloads: &[Payload<'a>]) -> Result<Self, Error> {
        let mut functions = Self {
            imported: 0,
            type_indexes: Vec::new(),
            bodies: Vec::new(),
        };

        for payload in payloads {
            if let Payload::ImportSection(imports) = payload {
                for import in imports.clone().into_imports() {
                    if !matches!(import?.ty, TypeRef::Func(_)) {
                        return Err(Error::Unsupported("it must import only functions"));
                    }
                    functions.imported += 1;
                }
            } else if let Payload::FunctionSection(types) = payload {
                functions.type_indexes = types.clone().into_iter().collect::<Result<_, _>>()?;
            } else if let Payload::CodeSectionEntry(body) = payload {
                functions.bodies.push(body.clone());
            }
        }

        Ok(functions)
    }

    /// Returns the type of a function that is neither imported nor small.
    fn type_if_large(&self, function: u32) -> Option<u32> {
        let position = function.checked_sub(self.imported)? as usize;
        if self.bodies.get(position)?.as_bytes().len() < MIN_CALLEE_BYTES {
            return None;
        }

        self.type_indexes.get(position).copied()
    }
}

/// The slots that the callees get, behind those that the table already has.
struct Slots {
    first: u32,
    by_function: BTreeMap<u32, u32>,
    functions: Vec<u32>,
}

impl Slots {
    fn behind(table_size: u32) -> Self {
        Self {
            first: table_size,
            by_function: BTreeMap::new(),
            functions: Vec::new(),
        }
    }

    /// Returns the function's slot, and first gives it one if it has none.
    fn slot_of(&mut self, function: u32) -> u32 {
        let next = self.end();
        let slot = *self.by_function.entry(function).or_insert(next);
        if slot == next {
            self.functions.push(function);
        }

        slot
    }

    fn end(&self) -> u32 {
        self.first + self.functions.len() as u32
    }

    fn table(&self) -> TableSection {
        // With a fixed size, V8 checks a constant index while it compiles.
        let size = u64::from(self.end());
        let mut section = TableSection::new();
        section.table(TableType {
            element_type: RefType::FUNCREF,
            table64: false,
            minimum: size,
            maximum: Some(size),
            shared: false,
        });

        section
    }

    /// Returns the module's segments, and one more that fills the new slots.
    fn elements(
        &self,
        module: &[u8],
        segments: &ElementSectionReader<'_>,
    ) -> Result<ElementSection, Error> {
        let mut section = ElementSection::new();
        for segment in segments.clone() {
            section.raw(bytes_at(module, segment?.range)?);
        }

        let offset = ConstExpr::i32_const(self.first.cast_signed());
        let functions = Elements::Functions(self.functions.as_slice().into());
        section.active(None, &offset, functions);

        Ok(section)
    }
}

impl From<wasmparser::Error> for Error {
    fn from(error: wasmparser::Error) -> Self {
        Self::Malformed(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(error) => write!(formatter, "not a Wasm module: {error}"),
            Self::Unsupported(why) => write!(formatter, "can't rewrite this module: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A module with an imported, a small and two large functions. `calls` is the body of a fifth.
    fn module(table: &str, elements: &str, calls: &str) -> Vec<u8> {
        let large = "nop ".repeat(MIN_CALLEE_BYTES);
        let text = format!(
            r#"(module
                (type (func))
                (type (func (result v128)))
                (import "env" "host" (func (type 0)))
                {table}
                (elem (i32.const 1) func 1)
                {elements}
                (func (type 0))
                (func (type 0) {large})
                (func (type 1) {large} v128.const i64x2 16 16)
                (func (type 0) (local i64) {calls})
                (memory 1)
                (data (i32.const 16) "kept"))"#
        );

        wat::parse_str(text).unwrap()
    }

    #[test]
    fn only_calls_of_large_functions_go_through_the_table() {
        let direct = module(
            "(table 2 2 funcref)",
            "",
            "call 0 call 1 call 3 drop call 2 call 3 drop",
        );
        let indirect = module(
            "(table 4 4 funcref)",
            "(elem (i32.const 2) func 3 2)",
            "call 0 call 1
             (call_indirect (type 1) (i32.const 2)) drop
             (call_indirect (type 0) (i32.const 3))
             (call_indirect (type 1) (i32.const 2)) drop",
        );

        assert_eq!(rewrite(&direct).unwrap(), indirect);
    }

    #[test]
    fn a_table_that_could_grow_or_is_not_the_only_one_is_refused() {
        for table in [
            "",
            "(table 2 funcref)",
            "(table 2 2 externref)",
            "(table 2 2 funcref) (table 2 2 funcref)",
            r#"(import "env" "table" (table 2 2 funcref)) (table 2 2 funcref)"#,
        ] {
            let result = rewrite(&module(table, "", "call 2"));

            assert!(matches!(result, Err(Error::Unsupported(_))), "{table}");
        }
    }

    #[test]
    fn a_truncated_module_is_refused() {
        let mut truncated = module("(table 2 2 funcref)", "", "call 2");
        truncated.pop();

        assert!(matches!(rewrite(&truncated), Err(Error::Malformed(_))));
    }
}
