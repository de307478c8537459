//! Protobuf schemas and records, through `Dialect`. `ci/tests/schemas/protobuf_oracle.py` compares them with protoc.

mod bad_input;
mod compatibility;
mod records;
mod texts;

use super::Protobuf;
use crate::model::{Dialect, Import, Selection, Strictness};

/// In the served layout.
const ORDER: &str = r#"syntax = "proto3";
package shop;

import "google/protobuf/timestamp.proto";

option java_package = "a.b";

message Order {
  reserved 20, 30 to max;
  reserved "old";

  int64 total = 1;
  optional string user_name = 2 [json_name = "user"];
  repeated sint32 steps = 3;
  map<int32, Item> items = 4;
  State state = 5;
  bytes blob = 6;
  google.protobuf.Timestamp at = 7;
  float unit_price = 8;

  oneof payment {
    string card = 9;
    Item voucher = 10;
  }

  message Item {
    uint64 count = 1;
    Order parent = 2;
  }
}
message Nothing {}
enum State {
  NEW = 0;
  PAID = 1 [deprecated = true];
}

service Desk {
  rpc Place (stream Order) returns (Nothing);
}
"#;

/// In the served layout.
const LEGACY: &str = r#"syntax = "proto2";

import "google/protobuf/descriptor.proto";

message Legacy {
  required int32 id = 1 [
    default = -5,
    (rule) = {
      id: 1,
      Line: [
        {
          text: "grün\n"
        }
      ]
    }
  ];

  message Before {}

  repeated group Line = 2 {
    optional bytes text = 3 [default = "\377"];
  }
  optional Legacy next = 4;

  extensions 100 to 199;
}

extend Legacy {
  optional double extra = 100 [default = -inf];
}
extend google.protobuf.FieldOptions {
  optional Legacy rule = 5000;
}
"#;

fn import(name: &str, text: &str) -> Import {
    Import { name: name.to_owned(), text: text.into() }
}

fn parse(text: &str) -> Protobuf {
    Protobuf::parse(text, &[], Strictness::New).unwrap()
}

fn proto3(body: &str) -> String {
    format!("syntax = \"proto3\"; {body}")
}

fn refusal(text: &str) -> String {
    Protobuf::parse(text, &[], Strictness::New).unwrap_err().0
}

fn decode(schema: &Protobuf, payload: &[u8]) -> Result<String, String> {
    let mut json = Vec::new();
    schema.decode(payload, &[], &Selection::All, &mut json).map_err(|error| error.0)?;
    Ok(String::from_utf8(json).unwrap())
}
