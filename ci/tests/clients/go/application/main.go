// An application of franz-go or sarama, as ci/harness/applications.py describes it.
//
//	application CLIENT ASSIGNOR BROKERS TOPIC GROUP INSTANCE [TARGET]
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	session  = 6 * time.Second
	interval = 500 * time.Millisecond
)

var assignor, brokers, topic, group, instance = os.Args[2], strings.Split(os.Args[3], ","), os.Args[4], os.Args[5], os.Args[6]

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	switch {
	case os.Args[1] == "sarama":
		consumeWithSarama(ctx)
	case len(os.Args) > 7:
		copyTo(ctx, os.Args[7])
	default:
		consume(ctx)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func options(more ...kgo.Opt) []kgo.Opt {
	more = append(more, kgo.SeedBrokers(brokers...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic),
		kgo.SessionTimeout(session), kgo.HeartbeatInterval(interval), kgo.MetadataMinAge(interval), map[string]kgo.Opt{
			"eager":       kgo.Balancers(kgo.RangeBalancer()),
			"cooperative": kgo.Balancers(kgo.CooperativeStickyBalancer()),
			"broker":      kgo.ServerSideBalancer(),
		}[assignor])
	if instance != "" {
		more = append(more, kgo.InstanceID(instance))
	}
	return more
}

func consume(ctx context.Context) {
	client, err := kgo.NewClient(options(kgo.AutoCommitInterval(interval))...)
	check(err)
	defer client.Close()
	for ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
}

func copyTo(ctx context.Context, target string) {
	copier, err := kgo.NewGroupTransactSession(options(kgo.TransactionalID(group), kgo.DefaultProduceTopic(target))...)
	check(err)
	for ctx.Err() == nil {
		records := copier.PollRecords(ctx, 200).Records()
		check(copier.Begin())
		failure := kgo.AbortingFirstErrPromise(copier.Client())
		for _, record := range records {
			copier.Produce(ctx, kgo.SliceRecord(record.Value), failure.Promise())
		}
		_, err := copier.End(ctx, failure.Err() == nil)
		check(err)
	}
}

func consumeWithSarama(ctx context.Context) {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Consumer.Offsets.Initial, config.Consumer.Offsets.AutoCommit.Interval = sarama.OffsetOldest, interval
	config.Consumer.Group.Session.Timeout, config.Consumer.Group.Heartbeat.Interval = session, interval
	config.Consumer.Group.InstanceId = instance
	member, err := sarama.NewConsumerGroup(brokers, group, config)
	check(err)
	defer member.Close()
	for ctx.Err() == nil {
		if err := member.Consume(ctx, []string{topic}, printer{}); err != nil {
			log.Print(err)
			time.Sleep(interval)
		}
	}
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(generation sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Println(string(message.Value))
		generation.MarkMessage(message, "")
	}
	return nil
}
