// Confluent's client of the schema registry, with Avro. ../serializers.py describes the requests and responses.
package main

import (
	"encoding/base64"
	"encoding/json"
	"io"
	"log"
	"os"
	"strings"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
)

// The client derives a schema from these types, unless it is told to use the latest version.
type Order struct {
	Item  string `avro:"item" json:"item"`
	Total int    `avro:"total" json:"total"`
	Price Money  `avro:"price" json:"price"`
}

type Money struct {
	Currency string `avro:"currency" json:"currency"`
	Cents    int    `avro:"cents" json:"cents"`
}

type options struct {
	AutoRegister       *bool             `json:"auto.register.schemas"`
	UseLatest          bool              `json:"use.latest.version"`
	LatestWithMetadata map[string]string `json:"use.latest.with.metadata"`
	InHeader           bool              `json:"schema.id.serializer"`
}

type request struct {
	URLs    []string    `json:"urls"`
	Topic   string      `json:"topic"`
	Value   Order       `json:"value"`
	Bytes   []byte      `json:"bytes"`
	Headers [][2]string `json:"headers"`
	Options options     `json:"options"`
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func serialize(client schemaregistry.Client, asked request) any {
	config := avrov2.NewSerializerConfig()
	config.UseLatestVersion = asked.Options.UseLatest
	config.UseLatestWithMetadata = asked.Options.LatestWithMetadata
	if asked.Options.AutoRegister != nil {
		config.AutoRegisterSchemas = *asked.Options.AutoRegister
	}

	serializer := must(avrov2.NewSerializer(client, serde.ValueSerde, config))
	if asked.Options.InHeader {
		serializer.SchemaIDSerializer = serde.HeaderSchemaIDSerializer
	}
	added, payload, err := serializer.SerializeWithHeaders(asked.Topic, &asked.Value)
	check(err)

	headers := [][2]any{}
	for _, header := range added {
		headers = append(headers, [2]any{header.Key, header.Value})
	}
	return map[string]any{"bytes": payload, "headers": headers}
}

func deserialize(client schemaregistry.Client, asked request) any {
	var headers []kafka.Header
	for _, header := range asked.Headers {
		headers = append(headers, kafka.Header{Key: header[0], Value: must(base64.StdEncoding.DecodeString(header[1]))})
	}

	var value Order
	deserializer := must(avrov2.NewDeserializer(client, serde.ValueSerde, avrov2.NewDeserializerConfig()))
	check(deserializer.DeserializeWithHeadersInto(asked.Topic, headers, asked.Bytes, &value))
	return map[string]any{"value": value}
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

		act := deserialize
		if asked.Bytes == nil {
			act = serialize
		}
		client := must(schemaregistry.NewClient(schemaregistry.NewConfig(strings.Join(asked.URLs, ","))))
		check(output.Encode(act(client, asked)))
	}
}
