//! A value of either kind of message: JSON with the type that its schema declares, or part of a typed record.

use super::Declared;
use crate::record::{Item, Tag};
use crate::{Malformed, json};

#[derive(Clone, Copy)]
pub(crate) enum Node<'a> {
    Json(&'a str, &'a Declared),
    /// Never embedded JSON.
    Typed(Item<'a>),
}

impl<'a> Node<'a> {
    #[inline]
    pub fn of(item: Item<'a>) -> Result<Self, Malformed> {
        Ok(if item.tag == Tag::Json { Self::Json(item.text()?, &Declared::Json) } else { Self::Typed(item) })
    }

    /// The value at a path, which may lead into embedded JSON.
    pub fn descend(mut item: Item<'a>, path: &[String]) -> Result<Option<Self>, Malformed> {
        for (index, step) in path.iter().enumerate() {
            if item.tag == Tag::Json {
                let found = json::descend(item.text()?, &path[index..])?;
                return Ok(found.map(|raw| Self::Json(raw, &Declared::Unknown)));
            }
            let Some(child) = item.child(step) else { return Ok(None) };
            item = child;
        }
        Self::of(item).map(Some)
    }

    pub fn is_null(self) -> bool {
        match self {
            Self::Json(raw, _) => raw == "null",
            Self::Typed(item) => item.tag == Tag::Null,
        }
    }

    pub fn is_list(self) -> bool {
        match self {
            Self::Json(raw, _) => raw.starts_with('['),
            Self::Typed(item) => item.tag == Tag::List,
        }
    }

    /// Calls `each` with the elements of a list, until it fails.
    pub fn elements(self, each: &mut dyn FnMut(Self) -> Result<(), Malformed>) -> Result<(), Malformed> {
        match self {
            Self::Json(raw, declared) => {
                json::leading_array(raw, &mut |element| each(Self::Json(element, declared.child("")))).map(drop)
            }
            Self::Typed(item) => item.elements().try_for_each(|element| each(Self::of(element)?)),
        }
    }

    /// Calls `each` with the members of an object, until it fails.
    pub fn members(self, each: &mut dyn FnMut(&str, Self) -> Result<(), Malformed>) -> Result<(), Malformed> {
        match self {
            Self::Json(raw, declared) => {
                let mut result = Ok(());
                json::members(raw, |name, value| {
                    if result.is_ok() {
                        result = each(name, Self::Json(value, declared.child(name)));
                    }
                })?;
                result
            }
            Self::Typed(item) => item.members().try_for_each(|(name, value)| each(name, Self::of(value)?)),
        }
    }
}
