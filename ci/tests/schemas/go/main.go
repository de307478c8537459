// franz-go's client of the schema registry. ../serializers.py describes the requests and responses.
package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/url"
	"os"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

type request struct {
	sr.Schema
	URLs         []string        `json:"urls"`
	Topic        string          `json:"topic"`
	MessageIndex int             `json:"message_index"`
	Value        json.RawMessage `json:"value"`
	Bytes        []byte          `json:"bytes"`
}

// A schema, and those that it refers to, in the order of its references.
type resolved struct {
	sr.Schema
	imports []string
}

var header sr.ConfluentHeader

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// Protobuf comes as descriptors, because Go's library has no parser for the text.
func resolve(client *sr.Client, format sr.SchemaType, id int) (resolved, error) {
	ctx := context.Background()
	if format == sr.TypeProtobuf {
		ctx = sr.WithParams(ctx, sr.Format("serialized"))
	}
	schema, err := client.SchemaByID(ctx, id)
	if err != nil {
		return resolved{}, err
	}

	found := resolved{Schema: schema}
	for _, reference := range schema.References {
		imported, err := client.SchemaByVersion(ctx, reference.Subject, reference.Version)
		if err != nil {
			return resolved{}, err
		}
		found.imports = append(found.imports, imported.Schema.Schema)
	}
	return found, nil
}

func (schema resolved) avro() *avro.Schema {
	var known avro.SchemaCache
	for _, text := range schema.imports {
		must(known.Parse(text))
	}
	return must(known.Parse(schema.Schema.Schema))
}

func descriptor(name, serialized string) *descriptorpb.FileDescriptorProto {
	var file descriptorpb.FileDescriptorProto
	check(proto.Unmarshal(must(base64.StdEncoding.DecodeString(serialized)), &file))
	file.Name = &name
	return &file
}

func (schema resolved) message(index int) protoreflect.ProtoMessage {
	var imports descriptorpb.FileDescriptorSet
	for position, reference := range schema.References {
		imports.File = append(imports.File, descriptor(reference.Name, schema.imports[position]))
	}

	file := must(protodesc.NewFile(descriptor("default", schema.Schema.Schema), must(protodesc.NewFiles(&imports))))
	return dynamicpb.NewMessage(file.Messages().Get(index))
}

func serialize(client *sr.Client, asked request) (any, error) {
	created, err := client.CreateSchema(context.Background(), asked.Topic+"-value", asked.Schema)
	if err != nil {
		return nil, err
	}
	schema, err := resolve(client, asked.Type, created.ID)
	if err != nil {
		return nil, err
	}

	var path []int
	payload := []byte(asked.Value)
	switch schema.Type {
	case sr.TypeAvro:
		var value any
		check(schema.avro().DecodeJSON(asked.Value, &value))
		payload = must(schema.avro().Encode(value))
	case sr.TypeProtobuf:
		message := schema.message(asked.MessageIndex)
		check(protojson.Unmarshal(asked.Value, message))
		payload = must(proto.Marshal(message))
		path = []int{asked.MessageIndex}
	}
	return map[string]any{"bytes": append(must(header.AppendEncode(nil, created.ID, path)), payload...)}, nil
}

func deserialize(client *sr.Client, asked request) (any, error) {
	id, payload, err := header.DecodeID(asked.Bytes)
	check(err)
	schema, err := resolve(client, asked.Type, id)
	if err != nil {
		return nil, err
	}

	var value any = json.RawMessage(payload)
	switch schema.Type {
	case sr.TypeAvro:
		var decoded any
		must(schema.avro().Decode(payload, &decoded))
		value = decoded
	case sr.TypeProtobuf:
		path, payload, err := header.DecodeIndex(payload, 1)
		check(err)
		message := schema.message(path[0])
		check(proto.Unmarshal(payload, message))
		value = json.RawMessage(must(protojson.Marshal(message)))
	}
	return map[string]any{"value": value}, nil
}

func respond(asked request) any {
	act := deserialize
	if asked.Bytes == nil {
		act = serialize
	}
	response, err := act(must(sr.NewClient(sr.URLs(asked.URLs...))), asked)

	if refusal, ok := errors.AsType[*sr.ResponseError](err); ok {
		return map[string]any{"status": refusal.StatusCode, "error": refusal.Error()}
	}
	if failure, ok := errors.AsType[*url.Error](err); ok {
		return map[string]any{"status": nil, "error": failure.Error()}
	}
	return must(response, err)
}

func main() {
	input := json.NewDecoder(os.Stdin)
	output := json.NewEncoder(os.Stdout)
	for {
		var asked request
		err := input.Decode(&asked)
		if err == io.EOF {
			return
		}
		check(err)
		check(output.Encode(respond(asked)))
	}
}
