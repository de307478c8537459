package main

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const moved = 60

// Numbers go from one topic to another, some at a time, with the offsets in the same transaction. Every other transaction is
// aborted, so its numbers are read and written again.
func transact(ctx context.Context, admin *kadm.Client, broker, topic string) error {
	from, to, group := topic+"-from", topic+"-to", topic+"-mover"
	if _, err := admin.CreateTopics(ctx, 1, -1, nil, from, to); err != nil {
		return err
	}
	source, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.DefaultProduceTopic(from))
	if err != nil {
		return err
	}
	defer source.Close()
	for i := 0; i < moved; i++ {
		if err := source.ProduceSync(ctx, kgo.StringRecord(fmt.Sprint(i))).FirstErr(); err != nil {
			return err
		}
	}
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(broker), kgo.TransactionalID(group),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(from), kgo.DefaultProduceTopic(to), kgo.RequireStableFetchOffsets(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	if err != nil {
		return err
	}
	defer session.Close()
	for done, round := 0, 0; done < moved; round++ {
		fetches := session.PollRecords(ctx, 20)
		if err := fetches.Err(); err != nil {
			return err
		}
		if err := session.Begin(); err != nil {
			return err
		}
		for _, record := range fetches.Records() {
			session.Produce(ctx, &kgo.Record{Value: record.Value}, nil)
		}
		committed, err := session.End(ctx, kgo.TransactionEndTry(round%2 == 1))
		if err != nil {
			return err
		}
		if committed {
			done += fetches.NumRecords()
		}
	}
	return expectOnce(ctx, broker, to)
}

func expectOnce(ctx context.Context, broker, topic string) error {
	offsets := map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}
	reader, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumePartitions(offsets),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		return err
	}
	defer reader.Close()
	for next := 0; next < moved; {
		fetches := reader.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, record := range fetches.Records() {
			if string(record.Value) != fmt.Sprint(next) {
				return fmt.Errorf("%q where %d was next", record.Value, next)
			}
			next++
		}
	}
	return nil
}
