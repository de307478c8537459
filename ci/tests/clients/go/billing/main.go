// Bills each order of the topic `orders`, at least once and in order, with franz-go: billing [BUG].
// Without a bug it is correct.
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	bug := strings.Join(os.Args[1:], "")
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Getenv("BOOTSTRAP_SERVERS"), ",")...),
		kgo.ConsumerGroup("billing"),
		kgo.ConsumeTopics("orders"),
		kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(200 * time.Millisecond),
		kgo.FetchMaxWait(50 * time.Millisecond),
		kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.ProducerLinger(0),
	}
	switch bug {
	case "starts-at-end":
		options = append(options, kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	case "no-acks":
		options = append(options, kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.NoAck()))
	case "retries-last":
		options = append(options, kgo.DisableIdempotentWrite(), kgo.RecordRetries(0))
	}

	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	for {
		orders := client.PollFetches(ctx).Records()
		for pending := orders; len(pending) > 0; pending = pending[1:] {
			order := pending[0]
			invoice := &kgo.Record{Topic: "invoices", Key: order.Key, Value: order.Value}

			err := client.ProduceSync(ctx, invoice).FirstErr()
			if err != nil && bug == "retries-last" {
				pending = append(pending, order)
			} else if err != nil {
				log.Fatal(err)
			}
		}

		if err := client.CommitRecords(ctx, orders...); err != nil {
			log.Fatal(err)
		}
	}
}
