//! Gives a pattern the meaning that it has to regex-lite, in the form that regex-automata compiles.
//!
//! Neither mode of regex-syntax's own translator does that. In regex-lite, `.` and `[^/]` match a
//! whole character, but case, `\w` and `\b` know only ASCII. A request that changed its rule would
//! miss its record.

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassAsciiKind, ClassPerlKind, ClassSet, ClassSetItem, Flag,
    RepetitionKind, RepetitionRange,
};
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Dot, Hir, Look, Repetition};

/// Takes a pattern that regex-lite accepts. Returns `None` if regex-syntax refuses it, as it does a
/// quantifier behind a flag. The parser's limit of nesting also bounds the recursion.
pub(super) fn translate(pattern: &str) -> Option<Hir> {
    let tree = Parser::new().parse(pattern).ok()?;
    expression(&tree, &mut Flags::default())
}

/// The flags that decide whether a text matches. The parser has applied `x`.
#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_takes_newline: bool,
    is_crlf: bool,
}

impl Flags {
    fn update(&mut self, written: &ast::Flags) {
        for (flag, value) in [
            (Flag::CaseInsensitive, &mut self.ignores_case),
            (Flag::MultiLine, &mut self.is_multi_line),
            (Flag::DotMatchesNewLine, &mut self.dot_takes_newline),
            (Flag::CRLF, &mut self.is_crlf),
        ] {
            *value = written.flag_state(flag).unwrap_or(*value);
        }
    }
}

fn expression(tree: &Ast, flags: &mut Flags) -> Option<Hir> {
    Some(match tree {
        Ast::Empty(_) => Hir::empty(),
        Ast::Flags(set) => {
            flags.update(&set.flags);
            Hir::empty()
        }
        Ast::Group(group) => {
            let mut inner = *flags;
            if let Some(written) = group.flags() {
                inner.update(written);
            }
            expression(&group.ast, &mut inner)?
        }
        Ast::Concat(concat) => Hir::concat(expressions(&concat.asts, flags)?),
        Ast::Alternation(choice) => Hir::alternation(expressions(&choice.asts, flags)?),
        Ast::Repetition(repetition) => {
            repeat(expression(&repetition.ast, flags)?, &repetition.op.kind)
        }
        Ast::Assertion(assertion) => Hir::look(look(&assertion.kind, *flags)),
        Ast::Dot(_) if flags.dot_takes_newline => Hir::dot(Dot::AnyChar),
        Ast::Dot(_) if flags.is_crlf => Hir::dot(Dot::AnyCharExceptCRLF),
        Ast::Dot(_) => Hir::dot(Dot::AnyCharExceptLF),
        Ast::Literal(literal) => one_of(fold_case(range(literal.c, literal.c), *flags)),
        Ast::ClassPerl(class) => one_of(perl_class(class)),
        Ast::ClassBracketed(class) => {
            let ClassSet::Item(item) = &class.kind else {
                return None;
            };
            one_of(negate_if(class.negated, fold_case(members(item)?, *flags)))
        }
        Ast::ClassUnicode(_) => return None,
    })
}

fn expressions(trees: &[Ast], flags: &mut Flags) -> Option<Vec<Hir>> {
    trees.iter().map(|tree| expression(tree, flags)).collect()
}

fn repeat(part: Hir, kind: &RepetitionKind) -> Hir {
    let (min, max) = match *kind {
        RepetitionKind::ZeroOrOne => (0, Some(1)),
        RepetitionKind::ZeroOrMore => (0, None),
        RepetitionKind::OneOrMore => (1, None),
        RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count, Some(count)),
        RepetitionKind::Range(RepetitionRange::AtLeast(min)) => (min, None),
        RepetitionKind::Range(RepetitionRange::Bounded(min, max)) => (min, Some(max)),
    };
    Hir::repetition(Repetition {
        min,
        max,
        greedy: true,
        sub: Box::new(part),
    })
}

fn look(kind: &AssertionKind, flags: Flags) -> Look {
    match kind {
        AssertionKind::StartLine if flags.is_multi_line && flags.is_crlf => Look::StartCRLF,
        AssertionKind::StartLine if flags.is_multi_line => Look::StartLF,
        AssertionKind::StartLine | AssertionKind::StartText => Look::Start,
        AssertionKind::EndLine if flags.is_multi_line && flags.is_crlf => Look::EndCRLF,
        AssertionKind::EndLine if flags.is_multi_line => Look::EndLF,
        AssertionKind::EndLine | AssertionKind::EndText => Look::End,
        AssertionKind::WordBoundary => Look::WordAscii,
        AssertionKind::NotWordBoundary => Look::WordAsciiNegate,
        AssertionKind::WordBoundaryStart | AssertionKind::WordBoundaryStartAngle => {
            Look::WordStartAscii
        }
        AssertionKind::WordBoundaryEnd | AssertionKind::WordBoundaryEndAngle => Look::WordEndAscii,
        AssertionKind::WordBoundaryStartHalf => Look::WordStartHalfAscii,
        AssertionKind::WordBoundaryEndHalf => Look::WordEndHalfAscii,
    }
}

/// The characters that an item between brackets names.
fn members(item: &ClassSetItem) -> Option<ClassUnicode> {
    Some(match item {
        ClassSetItem::Literal(literal) => range(literal.c, literal.c),
        ClassSetItem::Range(ends) => range(ends.start.c, ends.end.c),
        ClassSetItem::Ascii(class) => negate_if(class.negated, posix_class(&class.kind)),
        ClassSetItem::Perl(class) => perl_class(class),
        ClassSetItem::Union(union) => {
            let mut all = ClassUnicode::empty();
            for item in &union.items {
                all.union(&members(item)?);
            }
            all
        }
        ClassSetItem::Empty(_) | ClassSetItem::Unicode(_) | ClassSetItem::Bracketed(_) => {
            return None;
        }
    })
}

fn perl_class(class: &ast::ClassPerl) -> ClassUnicode {
    let kind = match class.kind {
        ClassPerlKind::Digit => ClassAsciiKind::Digit,
        ClassPerlKind::Space => ClassAsciiKind::Space,
        ClassPerlKind::Word => ClassAsciiKind::Word,
    };
    negate_if(class.negated, posix_class(&kind))
}

fn posix_class(kind: &ClassAsciiKind) -> ClassUnicode {
    let is_member = |character: &char| match kind {
        ClassAsciiKind::Alnum => character.is_ascii_alphanumeric(),
        ClassAsciiKind::Alpha => character.is_ascii_alphabetic(),
        ClassAsciiKind::Ascii => true,
        ClassAsciiKind::Blank => matches!(character, ' ' | '\t'),
        ClassAsciiKind::Cntrl => character.is_ascii_control(),
        ClassAsciiKind::Digit => character.is_ascii_digit(),
        ClassAsciiKind::Graph => character.is_ascii_graphic(),
        ClassAsciiKind::Lower => character.is_ascii_lowercase(),
        ClassAsciiKind::Print => !character.is_ascii_control(),
        ClassAsciiKind::Punct => character.is_ascii_punctuation(),
        ClassAsciiKind::Space => character.is_whitespace(),
        ClassAsciiKind::Upper => character.is_ascii_uppercase(),
        ClassAsciiKind::Word => character.is_ascii_alphanumeric() || *character == '_',
        ClassAsciiKind::Xdigit => character.is_ascii_hexdigit(),
    };
    let members = ('\0'..='\x7f').filter(is_member);
    ClassUnicode::new(members.map(|member| ClassUnicodeRange::new(member, member)))
}

/// Adds the other case of ASCII letters. Of a range with letters of both cases, such as `Z-a`,
/// regex-lite folds only those in lower case.
fn fold_case(mut class: ClassUnicode, flags: Flags) -> ClassUnicode {
    if !flags.ignores_case {
        return class;
    }

    for written in class.ranges().to_vec() {
        let within = |first: char, last: char| {
            let (start, end) = (written.start().max(first), written.end().min(last));
            (start <= end).then_some((start, end))
        };
        if let Some((start, end)) = within('a', 'z') {
            class.union(&range(start.to_ascii_uppercase(), end.to_ascii_uppercase()));
        } else if let Some((start, end)) = within('A', 'Z') {
            class.union(&range(start.to_ascii_lowercase(), end.to_ascii_lowercase()));
        }
    }
    class
}

fn negate_if(is_negated: bool, class: ClassUnicode) -> ClassUnicode {
    if !is_negated {
        return class;
    }

    let mut others = range('\0', char::MAX);
    others.difference(&class);
    others
}

fn range(start: char, end: char) -> ClassUnicode {
    ClassUnicode::new([ClassUnicodeRange::new(start, end)])
}

fn one_of(class: ClassUnicode) -> Hir {
    Hir::class(Class::Unicode(class))
}
