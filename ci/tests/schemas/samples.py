"""The schemas that the clients write with: an order in each format, whose price is defined inline or by a reference."""

import json
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Sample:
    format: str
    text: str
    # The texts that it refers to, by name. Each is version 1 of the subject of that name.
    imports: dict[str, str] = field(default_factory=dict)
    # Which of the Protobuf messages is the order.
    message_index: int = 0

    def references(self) -> list[dict[str, Any]]:
        return [{"name": name, "subject": name, "version": 1} for name in self.imports]


def order(writer: str, total: int = 120) -> dict[str, Any]:
    return {"item": f"Tee für {writer}", "total": total, "price": {"currency": "EUR", "cents": -450}}


def avro_record(name: str, **types: Any) -> dict[str, Any]:
    fields = [{"name": field_name, "type": field_type} for field_name, field_type in types.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": fields}


def avro_order(price: Any, **more: Any) -> str:
    return json.dumps(avro_record("Order", item="string", total="int", price=price, **more))


def json_object(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}


def json_order(price: Any) -> str:
    return json.dumps(json_object(item={"type": "string"}, total={"type": "integer"}, price=price))


def proto_file(*statements: str) -> str:
    return "\n".join(['syntax = "proto3";', "package shop;", *statements, ""])


AVRO_MONEY = avro_record("Money", currency="string", cents="int")
JSON_MONEY = json_object(currency={"type": "string"}, cents={"type": "integer"})
PROTO_MONEY = "message Money { string currency = 1; sint32 cents = 2; }"
PROTO_ORDER = "message Order { string item = 1; int32 total = 2; Money price = 3; }"

SAMPLES = {
    "avro": Sample("AVRO", avro_order(AVRO_MONEY)),
    "avro-reference": Sample("AVRO", avro_order("shop.Money"), {"shop.Money": json.dumps(AVRO_MONEY)}),
    "json": Sample("JSON", json_order(JSON_MONEY)),
    "json-reference": Sample(
        "JSON", json_order({"$ref": "money.json"}), {"money.json": json.dumps({"$id": "money.json", **JSON_MONEY})}
    ),
    "protobuf": Sample("PROTOBUF", proto_file(PROTO_ORDER, PROTO_MONEY)),
    "protobuf-reference": Sample(
        "PROTOBUF", proto_file('import "money.proto";', PROTO_ORDER), {"money.proto": proto_file(PROTO_MONEY)}
    ),
    "protobuf-second-message": Sample("PROTOBUF", proto_file(PROTO_MONEY, PROTO_ORDER), message_index=1),
}
