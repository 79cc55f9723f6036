//! Translates a subset of PostgreSQL's regular expressions. Everything else, including every invalid pattern, is refused.
//!
//! PostgreSQL prefers the longest match and the library the first. They agree on whether a string matches, but on positions
//! only if one way to match ends every item at least as late as all other ways. That holds for a sequence of greedily repeated
//! character classes. It still holds with an optional literal or a choice of literals, if the items before it can match in only one way.

use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Look, Repetition};

const MAX_LEN: usize = 512;
const MAX_DEPTH: usize = 8;
const CLASSES: [&str; 12] =
    ["alnum", "alpha", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "xdigit"];
const CONSTRAINTS: [(&str, Look); 5] = [
    ("\\A", Look::Start),
    ("\\Z", Look::End),
    ("\\m", Look::WordStartAscii),
    ("\\M", Look::WordEndAscii),
    ("\\y", Look::WordAscii),
];

pub struct Pattern {
    pub hir: Hir,
    /// Classes and word boundaries depend on the collation outside ASCII.
    pub requires_ascii: bool,
    /// The match and its groups have the same positions as in PostgreSQL.
    pub has_same_positions: bool,
}

/// Returns the ASCII characters of a POSIX class, such as `space`. Collations differ even in these.
type ClassMembers<'a> = &'a dyn Fn(&str) -> Vec<u8>;

pub fn parse(source: &[u8], ignores_case: bool, class_members: ClassMembers<'_>) -> Option<Pattern> {
    let rest =
        str::from_utf8(source).ok().filter(|source| source.len() <= MAX_LEN && (!ignores_case || source.is_ascii()))?;
    let mut parser = Parser { rest, groups: 0, requires_ascii: ignores_case, ignores_case, class_members };
    let hir = parser.alternation(0).filter(|_| parser.rest.is_empty())?;
    let has_same_positions = Prefix::Fixed.then(&hir).is_some();
    Some(Pattern { hir, requires_ascii: parser.requires_ascii, has_same_positions })
}

fn class(ranges: &[(char, char)]) -> ClassUnicode {
    ClassUnicode::new(ranges.iter().map(|(first, last)| ClassUnicodeRange::new(*first, *last)))
}

struct Parser<'a> {
    rest: &'a str,
    groups: u32,
    ignores_case: bool,
    requires_ascii: bool,
    class_members: ClassMembers<'a>,
}

impl Parser<'_> {
    fn next(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;
        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    fn with_other_case(&self, mut members: ClassUnicode) -> ClassUnicode {
        if self.ignores_case
            && let Some(mut bytes) = members.to_byte_class()
        {
            bytes.case_fold_simple();
            members = bytes.to_unicode_class().unwrap_or(members);
        }
        members
    }

    fn accept(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn alternation(&mut self, depth: usize) -> Option<Hir> {
        let mut branches = Vec::new();
        while branches.is_empty() || self.accept("|") {
            let mut items = Vec::new();
            while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
                items.push(self.item(depth)?);
            }
            branches.push(Hir::concat(items));
        }
        Some(Hir::alternation(branches))
    }

    fn item(&mut self, depth: usize) -> Option<Hir> {
        if let Some((_, look)) = CONSTRAINTS.into_iter().find(|(escape, _)| self.accept(escape)) {
            self.requires_ascii |= !matches!(look, Look::Start | Look::End);
            return Some(Hir::look(look));
        }
        let characters = |class| Hir::class(Class::Unicode(class));
        let atom = match self.next()? {
            '^' => return Some(Hir::look(Look::Start)),
            '$' => return Some(Hir::look(Look::End)),
            '(' if depth < MAX_DEPTH => self.group(depth + 1)?,
            '(' | '*' | '+' | '?' | '{' => return None,
            '.' => characters(class(&[('\0', char::MAX)])),
            '[' => characters(self.bracket()?),
            '\\' => characters(self.escape()?),
            literal => characters(self.with_other_case(class(&[(literal, literal)]))),
        };
        let (min, max) = match () {
            () if self.accept("*") => (0, None),
            () if self.accept("+") => (1, None),
            () if self.accept("?") => (0, Some(1)),
            () if self.accept("{") => self.bounds()?,
            () => return Some(atom),
        };
        Some(Hir::repetition(Repetition { min, max, greedy: true, sub: Box::new(atom) }))
    }

    fn group(&mut self, depth: usize) -> Option<Hir> {
        let is_capturing = !self.accept("?:");
        self.groups += u32::from(is_capturing);
        let index = self.groups;
        let content = self.alternation(depth).filter(|_| self.accept(")"))?;
        Some(if is_capturing { Hir::capture(Capture { index, name: None, sub: Box::new(content) }) } else { content })
    }

    fn bounds(&mut self) -> Option<(u32, Option<u32>)> {
        let (bounds, rest) = self.rest.split_once('}').filter(|(bounds, _)| !bounds.contains('+'))?;
        self.rest = rest;
        let number = |digits: &str| digits.parse::<u8>().ok().map(u32::from);
        let (min, max) = bounds.split_once(',').unwrap_or((bounds, bounds));
        let min = number(min)?;
        Some((min, if max.is_empty() { None } else { Some(number(max).filter(|max| *max >= min.max(1))?) }))
    }

    fn escape(&mut self) -> Option<ClassUnicode> {
        let escaped = self.next()?;
        let single = |character| Some(class(&[(character, character)]));
        let mut members = match escaped {
            'd' | 'D' => class(&[('0', '9')]),
            'w' | 'W' => class(&[('0', '9'), ('A', 'Z'), ('_', '_'), ('a', 'z')]),
            's' | 'S' => self.named_class("space"),
            't' => return single('\t'),
            'n' => return single('\n'),
            'r' => return single('\r'),
            _ => return single(escaped).filter(|_| escaped.is_ascii_punctuation() || escaped == ' '),
        };
        self.requires_ascii = true;
        if escaped.is_ascii_uppercase() {
            members.symmetric_difference(&class(&[('\0', '\x7f')]));
        }
        Some(members)
    }

    fn named_class(&mut self, name: &str) -> ClassUnicode {
        self.requires_ascii = true;
        ClassUnicode::new(
            (self.class_members)(name).into_iter().map(|member| ClassUnicodeRange::new(member.into(), member.into())),
        )
    }

    fn bracket(&mut self) -> Option<ClassUnicode> {
        let (is_negated, mut members) = (self.accept("^"), ClassUnicode::empty());
        while members.ranges().is_empty() || !self.accept("]") {
            let more = match self.next()? {
                '-' if self.rest.starts_with(']') => class(&[('-', '-')]),
                '[' if self.accept(":") => {
                    let name = CLASSES.into_iter().find(|name| self.accept(name))?;
                    self.accept(":]").then(|| self.named_class(name))?
                }
                '[' | ']' | '-' => return None,
                '\\' => self.escape()?,
                first if !self.rest.starts_with("-]") && self.accept("-") => {
                    class(&[(first, self.next().filter(|last| *last >= first && last.is_alphanumeric())?)])
                }
                single => class(&[(single, single)]),
            };
            members.union(&self.with_other_case(more));
        }
        if is_negated {
            members.negate();
        }
        Some(members)
    }
}

/// In how many ways the items so far can match from a given start.
enum Prefix {
    Fixed,
    /// Only the last item, a repetition of this class, can end at several positions.
    Open(ClassUnicode),
    Ambiguous,
}

impl Prefix {
    /// The state after another item; `None` if positions may differ from PostgreSQL's.
    fn then(self, item: &Hir) -> Option<Self> {
        match item.kind() {
            HirKind::Empty | HirKind::Look(_) => Some(self),
            HirKind::Capture(group) => self.then(&group.sub),
            HirKind::Concat(items) => items.iter().try_fold(self, Self::then),
            HirKind::Literal(_) | HirKind::Class(_) => Some(self.then_required(&first_character(item)?.0)),
            HirKind::Repetition(repetition) => {
                let (first, is_single) = first_character(&repetition.sub)?;
                if !is_single {
                    return (matches!(self, Self::Fixed) && repetition.max == Some(1)).then_some(Self::Ambiguous);
                }
                Some(match if repetition.min > 0 { self.then_required(&first) } else { self } {
                    Self::Fixed => Self::Open(first),
                    _ => Self::Ambiguous,
                })
            }
            HirKind::Alternation(branches) => (matches!(self, Self::Fixed) && are_exclusive(branches)).then_some(self),
        }
    }

    fn then_required(self, next: &ClassUnicode) -> Self {
        let Self::Open(mut common) = self else { return self };
        common.intersect(next);
        if common.ranges().is_empty() { Self::Fixed } else { Self::Ambiguous }
    }
}

/// Whether all branches are literals, of which at most one can match at any position.
fn are_exclusive(branches: &[Hir]) -> bool {
    let literals = Vec::from_iter(branches.iter().filter_map(|branch| match branch.kind() {
        HirKind::Literal(literal) => Some(&*literal.0),
        _ => None,
    }));
    literals.len() == branches.len()
        && literals.iter().all(|prefix| literals.iter().filter(|other| other.starts_with(prefix)).count() == 1)
}

/// The first character of a literal or class, and whether it is the only one.
fn first_character(item: &Hir) -> Option<(ClassUnicode, bool)> {
    match item.kind() {
        HirKind::Class(Class::Unicode(class)) => Some((class.clone(), true)),
        HirKind::Literal(literal) => {
            let first = str::from_utf8(&literal.0).ok()?.chars().next()?;
            Some((class(&[(first, first)]), first.len_utf8() == literal.0.len()))
        }
        _ => None,
    }
}
