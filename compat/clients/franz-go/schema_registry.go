// Manages Avro, Protobuf and JSON schemas with franz-go's registry client, and produces to validated topics.
package main

import (
	"context"
	"errors"
	"log"
	"reflect"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

// schemaFormat holds an order that references an address. The payload is a literal, because pkg/sr has no codecs.
type schemaFormat struct {
	schemaType                                   sr.SchemaType
	reference, address, order, boolType, payload string
	indexes                                      []int
}

var schemaFormats = []schemaFormat{{
	schemaType: sr.TypeAvro,
	reference:  "address.avsc",
	address:    `{"type": "record", "name": "franz.Address", "fields": [{"name": "city", "type": "string"}]}`,
	order:      `{"type": "record", "name": "franz.Order", "fields": [{"name": "home", "type": "Address"}]}`,
	boolType:   "boolean",
	payload:    "\x08Graz",
}, {
	schemaType: sr.TypeProtobuf,
	reference:  "address.proto",
	address:    `syntax = "proto3"; message Address { string city = 1; }`,
	order:      `syntax = "proto3"; import "address.proto"; message First {} message Order { Address home = 1; }`,
	boolType:   "bool",
	payload:    "\x0a\x06\x0a\x04Graz",
	indexes:    []int{1},
}, {
	schemaType: sr.TypeJSON,
	reference:  "address.json",
	address:    `{"type": "object", "properties": {"city": {"type": "string"}}}`,
	order:      `{"type": "object", "properties": {"home": {"$ref": "address.json"}}}`,
	boolType:   "boolean",
	payload:    `{"home": {"city": "Graz"}}`,
}}

func schemaRegistry(ctx context.Context, broker, topicPrefix, writerURL, readerURL string) {
	writer := must(sr.NewClient(sr.URLs(writerURL)))
	reader := must(sr.NewClient(sr.URLs(readerURL)))
	expectEqual(len(must(reader.SupportedTypes(ctx))), len(schemaFormats))
	for _, format := range schemaFormats {
		topic := topicPrefix + "-" + format.schemaType.String()
		log.SetPrefix(topic + ": ")
		address := must(writer.CreateSchema(ctx, topic+"-address", sr.Schema{Type: format.schemaType, Schema: format.address}))
		references := []sr.SchemaReference{{Name: format.reference, Subject: address.Subject, Version: 1}}
		schema := sr.Schema{Type: format.schemaType, Schema: format.order, References: references}
		order := must(writer.CreateSchema(ctx, topic+"-value", schema))
		expectEqual(must(reader.LookupSchema(ctx, order.Subject, schema)), order)
		expectEqual(must(reader.SchemaByID(ctx, order.ID)), order.Schema)
		expectEqual(must(reader.SchemaByGUID(ctx, order.GUID)).Schema, order.Schema)
		expectEqual(must(reader.SchemaTextByID(ctx, order.ID)), order.Schema.Schema)
		expectEqual(must(reader.SchemaReferences(ctx, address.Subject, 1)), []sr.SubjectSchema{order})
		produceValidated(ctx, broker, topic, format, order)
		evolveSchema(ctx, writer, reader, address.Subject, format)

		expectRegistryError(writer.DeleteSchema(ctx, address.Subject, 1, sr.SoftDelete), 42206)
		expectEqual(must(writer.DeleteSubject(ctx, order.Subject, sr.SoftDelete)), []int{1})
		expectEqual(must(reader.DeleteSubject(ctx, order.Subject, sr.HardDelete)), []int{1})
		_, err := writer.SchemaByID(ctx, order.ID)
		expectRegistryError(err, 40403)
	}
}

func produceValidated(ctx context.Context, broker, topic string, format schemaFormat, schema sr.SubjectSchema) {
	c := client(kgo.SeedBrokers(broker), kgo.DefaultProduceTopic(topic))
	defer c.Close()
	enabled := "true"
	configs := map[string]*string{"confluent.value.schema.validation": &enabled, "klamm.schema.payload.validation": &enabled}
	must(kadm.NewClient(c).CreateTopic(ctx, 1, 2, configs, topic))
	var header sr.ConfluentHeader
	prefixed := append(must(header.AppendEncode(nil, schema.ID, format.indexes)), format.payload...)
	guid := kgo.RecordHeader{Key: "__value_schema_id", Value: must(header.AppendEncodeGUID(nil, schema.GUID, format.indexes))}
	bare := &kgo.Record{Value: []byte(format.payload), Headers: []kgo.RecordHeader{guid}}
	expectEqual(c.ProduceSync(ctx, kgo.SliceRecord(prefixed), bare).FirstErr(), nil)
	if err := c.ProduceSync(ctx, kgo.SliceRecord(prefixed[:len(prefixed)-1])).FirstErr(); !errors.Is(err, kerr.InvalidRecord) {
		log.Fatalf("a truncated payload resulted in %v", err)
	}
}

// evolveSchema registers an incompatible version, which succeeds only once the level and the mode allow it.
func evolveSchema(ctx context.Context, writer, reader *sr.Client, subject string, format schemaFormat) {
	changed := sr.Schema{Type: format.schemaType, Schema: strings.Replace(format.address, "string", format.boolType, 1)}
	verdict := must(reader.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -1, changed))
	if verdict.Is || !strings.Contains(strings.Join(verdict.Messages, " "), "city") {
		log.Fatalf("the verdict does not name the incompatible field: %+v", verdict)
	}
	_, err := writer.CreateSchema(ctx, subject, changed)
	expectRegistryError(err, 40901)
	expectEqual(writer.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0].Err, nil)
	expectEqual(reader.Compatibility(ctx, subject)[0].Level, sr.CompatNone)
	expectEqual(writer.SetMode(ctx, sr.ModeReadOnly, subject)[0].Err, nil)
	_, err = reader.CreateSchema(ctx, subject, changed)
	expectRegistryError(err, 42205)
	expectEqual(writer.ResetMode(ctx, subject)[0].Err, nil)
	expectEqual(must(reader.CreateSchema(ctx, subject, changed)).Version, 2)
}

func must[T any](value T, err error) T {
	expectEqual(err, nil)
	return value
}

func expectEqual[T any](actual, expected T) {
	if !reflect.DeepEqual(actual, expected) {
		log.Panicf("expected %+v, found %+v", expected, actual)
	}
}

func expectRegistryError(err error, code int) {
	var response *sr.ResponseError
	if !errors.As(err, &response) || response.ErrorCode != code {
		log.Panicf("expected error code %d, found %v", code, err)
	}
}
