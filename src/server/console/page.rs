//! The parameters that name a thing, or a page of a list.

use std::cmp::Ordering;

use ottla_base::types::cold::ColdSort;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::problem::{Outcome, Problem};

const SIZE: usize = 50;

#[derive(Debug, Deserialize)]
pub(super) struct Named {
    pub name: String,
}

/// The response to a change that has nothing to tell.
#[derive(Serialize)]
pub(super) struct Done {}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Paging {
    /// From 1. A page behind the last one stands for the last.
    page: usize,
    /// Only names that contain it, in any letter case.
    filter: String,
    /// A field of the rows. After `-` the largest come first.
    sort: String,
}

#[derive(Serialize)]
pub(super) struct Page<T> {
    pub items: Vec<T>,
    page: usize,
    pages: usize,
    total: usize,
    /// What the list lacks.
    pub warnings: Vec<String>,
}

impl Paging {
    pub fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter.to_lowercase())
    }

    /// If not, a costly field can be looked up for one page only.
    pub fn sorts_by(&self, field: &str) -> bool {
        self.field() == field
    }

    /// Equal rows keep their order.
    pub fn page<T: Serialize>(&self, mut rows: Vec<T>, warnings: Vec<String>) -> Outcome<Page<T>> {
        if !self.sort.is_empty() {
            let mut keyed = Vec::with_capacity(rows.len());
            for row in rows {
                keyed.push((self.key_of(json!(row))?, row));
            }

            keyed.cold_sort_by(|one, other| self.order(&one.0, &other.0));
            rows = keyed.into_iter().map(|(_, row)| row).collect();
        }

        let total = rows.len();
        let pages = total.div_ceil(SIZE).max(1);
        let page = self.page.clamp(1, pages);

        let items = rows.into_iter().skip((page - 1) * SIZE).take(SIZE).collect();
        Ok(Page { items, page, pages, total, warnings })
    }

    fn field(&self) -> &str {
        self.sort.strip_prefix('-').unwrap_or(&self.sort)
    }

    fn key_of(&self, mut row: Value) -> Outcome<Value> {
        if let Some(key) = row.get_mut(self.field()) {
            return Ok(key.take());
        }

        let fields = row.as_object().into_iter().flat_map(|fields| fields.keys().cloned());
        let fields = Vec::from_iter(fields).join(", ");
        Err(Problem::invalid(format!(
            "this list has no field {:?}: sort by {fields}",
            self.field()
        )))
    }

    /// What is unknown comes last in both directions.
    fn order(&self, one: &Value, other: &Value) -> Ordering {
        let ascending = compare(one, other);
        let wanted = if self.sort.starts_with('-') { ascending.reverse() } else { ascending };
        one.is_null().cmp(&other.is_null()).then(wanted)
    }
}

/// Of two values of one field.
fn compare(one: &Value, other: &Value) -> Ordering {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => {
            one.as_f64().unwrap_or_default().total_cmp(&other.as_f64().unwrap_or_default())
        }
        (Value::String(one), Value::String(other)) => one.cmp(other),
        (Value::Array(one), Value::Array(other)) if one.len() != other.len() => {
            one.len().cmp(&other.len())
        }
        _ => one.to_string().cmp(&other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_rows_are_sorted_before_the_page_is_cut_and_unknown_values_come_last() {
        let rows = Vec::from_iter((0..120).map(|lag| json!({ "lag": (lag > 0).then_some(lag) })));
        let first = |sort: &str| {
            let paging = Paging { sort: sort.to_owned(), ..Paging::default() };
            paging.page(rows.clone(), vec![]).map(|page| page.items[0]["lag"].as_i64())
        };

        assert_eq!(first(""), Ok(None));
        assert_eq!(first("lag"), Ok(Some(1)));
        assert_eq!(first("-lag"), Ok(Some(119)));
        assert!(first("size").unwrap_err().line.ends_with("sort by lag"));
    }
}
