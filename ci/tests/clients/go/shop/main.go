// Services with several topics, state, a login or schemas, with franz-go: shop STYLE [BUG].
// Without a bug each one is correct. ci/tests/programs/shop.py has the same styles.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const outboxRows = 20

var (
	bug        = strings.Join(os.Args[2:], "")
	instance   = os.Getenv("INSTANCE")
	ctx        = context.Background()
	rareRoutes = map[string]string{"o15": "dead", "o25": "review", "o35": "retries"}
)

type order struct {
	ID     string `json:"id"`
	Amount int    `json:"amount"`
}

func main() {
	styles := map[string]func(){"routes": routes, "totals": totals, "outbox": outbox, "schemas": schemas}
	styles[os.Args[1]]()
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

func cluster() []kgo.Opt {
	return []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Getenv("BOOTSTRAP_SERVERS"), ",")...),
		kgo.SASL(scram.Auth{User: "shop", Pass: "secret"}.AsSha256Mechanism()),
		kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.ProducerLinger(0),
	}
}

func member(topics ...string) []kgo.Opt {
	return append(cluster(),
		kgo.ConsumerGroup("shop"),
		kgo.ConsumeTopics(topics...),
		kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.HeartbeatInterval(200*time.Millisecond),
		kgo.FetchMaxWait(250*time.Millisecond),
	)
}

func deliver(client *kgo.Client, topic string, key, value []byte) error {
	return client.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: key, Value: value}).FirstErr()
}

func parse(record *kgo.Record) (fields order) {
	check(json.Unmarshal(record.Value, &fields))
	return fields
}

func touch(path string) {
	check(os.MkdirAll(filepath.Dir(path), 0o755))
	check(os.WriteFile(path, nil, 0o644))
}

// Sends a few orders to other topics, and one that cannot be delivered to the dead letters.
func routes() {
	client := must(kgo.NewClient(member("orders", "retries")...))
	var previous order

	for {
		records := client.PollFetches(ctx).Records()
		for _, record := range records {
			fields := parse(record)
			topic, isRare := rareRoutes[fields.ID]
			if !isRare || record.Topic != "orders" {
				topic = "invoices"
			}

			if err := deliver(client, topic, record.Key, record.Value); err != nil && bug != "unchecked-"+topic {
				if topic == "dead" {
					log.Fatal(err)
				}
				letter := map[string]order{"failed": fields}
				if bug == "wrong-letter" {
					letter["failed"] = previous
				}
				check(deliver(client, "dead", nil, must(json.Marshal(letter))))
			}
			previous = fields
		}
		check(client.CommitRecords(ctx, records...))
	}
}

// Each order leaves an empty file, so an order that comes again changes nothing.
func storedTotal(record *kgo.Record, amount int) (total int) {
	ledger := filepath.Join("state", string(record.Key))
	touch(filepath.Join(ledger, fmt.Sprintf("%d-%d", record.Offset, amount)))

	for _, entry := range must(os.ReadDir(ledger)) {
		var offset int64
		var booked int
		must(fmt.Sscanf(entry.Name(), "%d-%d", &offset, &booked))
		if offset <= record.Offset {
			total += booked
		}
	}
	return total
}

// Writes the running total of each customer, in transactions.
func totals() {
	session := must(kgo.NewGroupTransactSession(append(member("orders"), kgo.TransactionalID("shop-"+instance))...))
	inMemory := map[string]int{}

	book := func(records []*kgo.Record) error {
		if err := session.Begin(); err != nil {
			return err
		}

		before := maps.Clone(inMemory)
		var invoices []*kgo.Record
		for _, record := range records {
			fields := parse(record)
			inMemory[string(record.Key)] += fields.Amount
			total := storedTotal(record, fields.Amount)
			if bug == "forgets" {
				total = inMemory[string(record.Key)]
			}
			invoice := map[string]any{"id": fields.ID, "total": total, "worker": instance, "at": time.Now()}
			invoices = append(invoices, &kgo.Record{Topic: "invoices", Key: record.Key, Value: must(json.Marshal(invoice))})
		}

		if err := session.ProduceSync(ctx, invoices...).FirstErr(); err != nil {
			return err
		}

		// The library aborts the first transaction after a rebalance, and reads its records again.
		isCommitted, err := session.End(ctx, kgo.TryCommit)
		if !isCommitted {
			inMemory = before
		}
		return err
	}

	for {
		if err := book(session.PollFetches(ctx).Records()); err != nil && bug == "never-aborts" {
			log.Print(err)
		} else {
			check(err)
		}
	}
}

// Relays events, marks each one with a file, and never exits.
func outbox() {
	client := must(kgo.NewClient(cluster()...))

	for range time.Tick(100 * time.Millisecond) {
		for number := range outboxRows {
			event := fmt.Sprintf("e%s-%d", instance, number)
			mark := filepath.Join("state", event)
			if _, err := os.Stat(mark); err == nil {
				continue
			}

			if bug == "marks-first" {
				touch(mark)
			}
			check(deliver(client, "invoices", nil, []byte(event)))
			touch(mark)
		}
	}
}

// Reads and writes Protobuf. An invoice has the field numbers of an order, so the payload stays.
func schemas() {
	const headerBytes = 5

	registry, _, _ := strings.Cut(os.Getenv("SCHEMA_REGISTRY_URL"), ",")
	response := must(http.Get(registry + "/subjects/invoices-value/versions/latest"))
	var schema struct{ ID uint32 }
	check(json.NewDecoder(response.Body).Decode(&schema))
	if response.StatusCode != http.StatusOK {
		log.Fatal(response.Status)
	}

	client := must(kgo.NewClient(member("orders")...))
	for {
		records := client.PollFetches(ctx).Records()
		for _, record := range records {
			invoice := append(binary.BigEndian.AppendUint32([]byte{0}, schema.ID), record.Value[headerBytes:]...)
			if err := deliver(client, "invoices", record.Key, invoice); bug != "ignores-failure" {
				check(err)
			}
		}
		check(client.CommitRecords(ctx, records...))
	}
}
