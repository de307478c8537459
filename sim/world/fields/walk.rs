//! Reads any message by its schema table and says where each of its values lies. It knows nothing of
//! the generated code.

use std::ops::Range;

use super::schema::{Field, Message, Type};

/// A value on the wire.
pub struct Value<'a> {
    /// `API.field.field`
    pub path: &'a str,
    pub ty: Kind<'a>,
    /// Its bytes, without a length before them; empty for null.
    pub at: Range<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind<'a> {
    /// How many elements an array has, -1 for null, and their type.
    Array(i64, &'a Type),
    Plain(&'a Type),
}

/// Goes through `bytes`, the body of `message` at `version`. `None`: it is not one.
pub fn walk(
    message: &Message,
    version: i16,
    bytes: &[u8],
    visit: &mut dyn FnMut(Value<'_>),
) -> Option<()> {
    let name = message.name.trim_end_matches("Request").trim_end_matches("Response");
    let flexible = message.flexible(version);
    let mut walk = Walk { message, version, flexible, bytes, at: 0, path: name.into(), visit };
    walk.fields(&message.fields)?;
    (walk.at == bytes.len()).then_some(())
}

struct Walk<'a> {
    message: &'a Message,
    version: i16,
    flexible: bool,
    bytes: &'a [u8],
    at: usize,
    path: String,
    visit: &'a mut dyn FnMut(Value<'_>),
}

impl Walk<'_> {
    fn fields(&mut self, fields: &[Field]) -> Option<()> {
        let version = self.version;
        for field in fields.iter().filter(|field| field.present(version) && field.tag.is_none()) {
            self.field(field)?;
        }
        if !self.flexible {
            return Some(());
        }
        for _ in 0..self.varint()? {
            let (tag, size) = (self.varint()? as u32, self.varint()? as usize);
            let end = self.at.checked_add(size)?;
            let is_it = |field: &&Field| field.tag == Some(tag) && field.present(version);
            if let Some(field) = fields.iter().find(is_it) {
                self.field(field)?;
            }
            self.at = end;
        }
        Some(())
    }

    fn field(&mut self, field: &Field) -> Option<()> {
        let outer = self.path.len();
        self.path.push('.');
        self.path.push_str(&field.name);
        let walked = self.value(field);
        self.path.truncate(outer);
        walked
    }

    fn value(&mut self, field: &Field) -> Option<()> {
        if field.array {
            let len = self.array_len()?;
            self.found(Kind::Array(len, &field.ty), self.at..self.at);
            for _ in 0..len {
                self.element(field)?;
            }
            return Some(());
        }
        if let Type::Struct(_) = field.ty
            && field.null_allowed(self.version)
        {
            let present = self.take(1)?;
            if self.bytes[present.start] as i8 <= 0 {
                return Some(());
            }
        }
        self.element(field)
    }

    fn element(&mut self, field: &Field) -> Option<()> {
        let at = match &field.ty {
            Type::Bool | Type::I8 => self.take(1)?,
            Type::I16 | Type::U16 => self.take(2)?,
            Type::I32 | Type::U32 => self.take(4)?,
            Type::I64 | Type::F64 => self.take(8)?,
            Type::Uuid => self.take(16)?,
            Type::Text => {
                let len = match self.flexible && !field.plain {
                    true => self.varint()? as i64 - 1,
                    false => i64::from(i16::from_be_bytes(self.fixed()?)),
                };
                self.take(len.max(0) as usize)?
            }
            Type::Bytes | Type::Records => {
                let len = self.array_len()?;
                self.take(len.max(0) as usize)?
            }
            Type::Struct(name) => {
                let own = (!field.fields.is_empty()).then_some(&field.fields);
                let message = self.message;
                let shared = || message.shared.iter().find(|shared| shared.name == *name);
                let fields = own.or_else(|| shared().map(|shared| &shared.fields))?;
                return self.fields(fields);
            }
        };
        self.found(Kind::Plain(&field.ty), at);
        Some(())
    }

    fn found(&mut self, ty: Kind<'_>, at: Range<usize>) {
        (self.visit)(Value { path: &self.path, ty, at });
    }

    fn array_len(&mut self) -> Option<i64> {
        match self.flexible {
            true => Some(self.varint()? as i64 - 1),
            false => Some(i64::from(i32::from_be_bytes(self.fixed()?))),
        }
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let at = self.take(1)?;
            let byte = self.bytes[at.start];
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let at = self.take(N)?;
        self.bytes[at].try_into().ok()
    }

    fn take(&mut self, len: usize) -> Option<Range<usize>> {
        let end = self.at.checked_add(len).filter(|end| *end <= self.bytes.len())?;
        Some(std::mem::replace(&mut self.at, end)..end)
    }
}
