//! Where decoded JSON names the branch of an Avro union, as `{"long":7}` does.
//!
//! The JSON alone cannot tell such an object from a record with one field. A filter must know,
//! because it reads the value of a union without the name.

/// The offsets of one object `{"name":value}` in its JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Branch {
    start: u32,
    value_start: u32,
    closing_brace: u32,
}

/// The named branches of one JSON text, in the order in which they begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Branches(Vec<Branch>);

/// The named branches of a decoded record.
#[derive(Debug, Default)]
pub struct RecordBranches {
    pub key: Branches,
    pub value: Branches,
}

/// A branch whose value is being written.
pub(crate) struct OpenBranch(usize);

impl Branches {
    /// Begins the object that names a branch.
    pub(crate) fn open(&mut self, name: &str, json: &mut Vec<u8>) -> OpenBranch {
        let start = end_of(json);
        json.push(b'{');
        serde_json::to_writer(&mut *json, name).expect("a vector takes all that is written");
        json.push(b':');

        let value_start = end_of(json);
        self.0.push(Branch { start, value_start, closing_brace: value_start });
        OpenBranch(self.0.len() - 1)
    }

    pub(crate) fn close(&mut self, OpenBranch(index): OpenBranch, json: &mut Vec<u8>) {
        self.0[index].closing_brace = end_of(json);
        json.push(b'}');
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the name of a member, which a parser has borrowed from `json`, is that of a branch.
    pub(crate) fn has_name_at(&self, json: &[u8], name: &str) -> bool {
        let offset = name.as_ptr().addr().wrapping_sub(json.as_ptr().addr());
        self.0.binary_search_by_key(&offset, |branch| branch.name_start()).is_ok()
    }

    pub(crate) fn names<'a>(&'a self, json: &'a [u8]) -> impl Iterator<Item = &'a str> {
        self.0.iter().map(|branch| branch.name(json))
    }

    /// The JSON in which each value stands alone.
    pub(crate) fn strip(&self, json: &[u8]) -> Vec<u8> {
        // JSON has no raw zero, so a zero can mark the bytes that go.
        let mut stripped = json.to_vec();
        for branch in &self.0 {
            stripped[branch.start as usize..branch.value_start as usize].fill(0);
            stripped[branch.closing_brace as usize] = 0;
        }

        // Bytes without a branch need not be JSON.
        if !self.is_empty() {
            stripped.retain(|byte| *byte != 0);
        }
        stripped
    }
}

impl Branch {
    fn name_start(self) -> usize {
        self.start as usize + "{\"".len()
    }

    fn name(self, json: &[u8]) -> &str {
        let name_end = self.value_start as usize - "\":".len();
        str::from_utf8(&json[self.name_start()..name_end]).expect("the decoder writes UTF-8")
    }
}

fn end_of(json: &[u8]) -> u32 {
    u32::try_from(json.len()).expect("the decoder stops long before 4 GiB")
}
