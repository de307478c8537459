package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func producer(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(address), kgo.DefaultProduceTopic(topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()))...))
}

func mustArrive(_ *kgo.Record, err error) {
	check(err)
}

// Each client commits transactions of ten records. A commit includes the flush of its records, as in Java.
func transactions(clients, seconds int) figures {
	ctx, took := context.Background(), make([][]float64, clients)
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	total := together(clients, func(at int) {
		client := producer(kgo.TransactionalID(rand.Text()))
		for time.Now().Before(end) {
			check(client.BeginTransaction())
			for range 10 {
				client.Produce(ctx, kgo.SliceRecord(make([]byte, 100)), mustArrive)
			}
			began := time.Now()
			check(client.Flush(ctx))
			check(client.EndTransaction(ctx, kgo.TryCommit))
			took[at] = append(took[at], time.Since(began).Seconds())
		}
	})
	all := slices.Concat(took...)
	return figures{"count": float64(len(all)), "seconds": total, "p99": percentile(all, 0.99)}
}

func transactionalIDs(clients, ids int) figures {
	return figures{"seconds": together(clients, func(client int) {
		for c, id := connect(), client; id < ids; {
			request := kmsg.InitProducerIDRequest{
				Version: 4, TransactionalID: kmsg.StringPtr(fmt.Sprint("name-", id)), TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1,
			}
			// Kafka says so while it waits for a block of producer ids.
			if code := c.call(&request).(*kmsg.InitProducerIDResponse).ErrorCode; code != kerr.CoordinatorLoadInProgress.Code {
				checkCode(code)
				id += clients
			}
		}
	})}
}

// Records of 200 bytes. On average a key has five, and they are the same each time.
func keyedRecords(_, records int) figures {
	client, value := producer(kgo.ProducerBatchMaxBytes(16<<10)), make([]byte, 200)
	for state, left := uint64(1), records; left > 0; left-- {
		state = state*6364136223846793005 + 1442695040888963407
		key := fmt.Appendf(nil, "key-%d", (state>>33)%uint64(records/5))
		client.Produce(context.Background(), kgo.KeySliceRecord(key, value), mustArrive)
	}
	check(client.Flush(context.Background()))
	return figures{}
}
