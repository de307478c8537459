package main

import (
	"bufio"
	"context"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Records of 1 KB at a fixed rate, spread over the partitions as keys would spread them. It reports
// once when each partition has a record, and then for each line of its input, until that ends.
func steadyRecords(partitions, rate int) figures {
	ctx, value := context.Background(), make([]byte, 1000)
	client := producer(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
		kgo.MaxBufferedRecords(200_000), kgo.UnknownTopicRetries(-1), kgo.MetadataMinAge(time.Second))
	for partition := range partitions {
		client.Produce(ctx, &kgo.Record{Partition: int32(partition), Value: value}, mustArrive)
	}
	check(client.Flush(ctx))
	report(figures{})

	var lock sync.Mutex
	var took []float64
	began, acknowledged := time.Now(), 0
	go func() {
		for number := 0; ; number++ {
			// A record counts from when it is due, so a producer that is held up hides no wait.
			due := began.Add(time.Duration(number) * time.Second / time.Duration(rate))
			time.Sleep(time.Until(due))

			record := &kgo.Record{Partition: int32(number * 7919 % partitions), Value: value}
			client.Produce(ctx, record, func(_ *kgo.Record, err error) {
				check(err)
				lock.Lock()
				defer lock.Unlock()
				took = append(took, time.Since(due).Seconds())
				acknowledged++
			})
		}
	}()

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		lock.Lock()
		window := took
		took = nil
		behind := time.Since(began).Seconds() - float64(acknowledged)/float64(rate)
		lock.Unlock()

		measured := figures{"count": float64(len(window)), "behind": behind}
		if len(window) > 0 {
			measured["p50"], measured["p99"] = percentile(window, 0.5), percentile(window, 0.99)
		}
		report(measured)
	}
	return figures{}
}
