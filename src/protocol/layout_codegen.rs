//! Makes the tables by which `schema/internal` shows the records of internal topics. Part of the build script.

use super::schema::{Field, Kind, Message, Type};

/// A static with this name, for the keys and values among `messages`.
pub fn layouts(name: &str, messages: &[Message]) -> String {
    let layout = |message: &Message| {
        let is_key = match message.kind {
            Kind::Key => true,
            Kind::Value => false,
            _ => return None,
        };
        let Message { key, name, versions: (first, last), flexible_from, .. } = message;
        let fields = fields(message, &message.fields);
        Some(format!(
            "Layout {{ is_key: {is_key}, key: {key}, name: {name:?}, versions: {first}..={last}, \
             flexible_from: {flexible_from}, fields: {fields} }},\n"
        ))
    };
    let all: String = messages.iter().filter_map(layout).collect();
    format!("static {name}: &[Layout] = &[\n{all}];\n")
}

fn fields(message: &Message, all: &[Field]) -> String {
    let field = |field: &Field| {
        let Field { name, array, versions: (first, last), tag, .. } = field;
        let kind = kind(message, field);
        format!(
            "Field {{ name: {name:?}, kind: Kind::{kind}, is_array: {array}, versions: {first}..={last}, tag: {tag:?} }},\n"
        )
    };
    format!("&[{}]", all.iter().map(field).collect::<String>())
}

fn kind(message: &Message, field: &Field) -> String {
    let Type::Struct(name) = &field.ty else { return format!("{:?}", field.ty) };
    let structs = message.structs();
    let found = structs.iter().find(|found| found.name == *name).expect("the table defines it");
    let is_nullable = field.nullable.is_some() && !field.array;
    format!("Struct {{ fields: {}, is_nullable: {is_nullable} }}", fields(message, &found.fields))
}
