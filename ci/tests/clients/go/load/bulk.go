package main

import (
	"bufio"
	"context"
	"os"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Large records leave the few cores to the brokers. Four of them fill a batch of 1 MB.
const largeRecordBytes = 245_000

func partitionCount() int {
	request := kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}
	described := connect().call(&request).(*kmsg.MetadataResponse).Topics[0]
	checkCode(described.ErrorCode)
	return len(described.Partitions)
}

// A request has at most 1 MiB, as in Java.
func bulkProducer(options ...kgo.Opt) *kgo.Client {
	return producer(append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.BrokerMaxWriteBytes(1<<20),
		kgo.MaxBufferedBytes(16<<20), kgo.UnknownTopicRetries(-1), kgo.MetadataMinAge(time.Second))...)
}

// Reports at once, and then for each line of the input by how much the counter has grown in a second.
func reportRate(counter *atomic.Int64) figures {
	report(figures{})
	since := time.Now()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); since = time.Now() {
		report(figures{"rate": float64(counter.Swap(0)) / time.Since(since).Seconds()})
	}
	return figures{}
}

// Spreads so many megabytes evenly over the partitions, in batches of one large record.
func fill(clients, megabytes int) figures {
	ctx, value := context.Background(), make([]byte, largeRecordBytes)
	partitions, records := partitionCount(), megabytes*1e6/largeRecordBytes
	together(clients, func(first int) {
		client := bulkProducer(kgo.ProducerBatchMaxBytes(largeRecordBytes + 1000))
		for number := first; number < records; number += clients {
			client.Produce(ctx, &kgo.Record{Partition: int32(number % partitions), Value: value}, mustArrive)
		}
		check(client.Flush(ctx))
	})
	return figures{"bytes": float64(records * largeRecordBytes)}
}

// The clients together offer so many megabytes a second, in full batches. The rate is that of acknowledged bytes.
func bulkRecords(clients, megabytes int) figures {
	const recordsPerBatch = 4
	ctx, value, partitions := context.Background(), make([]byte, largeRecordBytes), partitionCount()
	pause := time.Second * recordsPerBatch * largeRecordBytes / time.Duration(megabytes*1e6)

	var acknowledged atomic.Int64
	count := func(_ *kgo.Record, err error) {
		check(err)
		acknowledged.Add(largeRecordBytes)
	}

	began := time.Now()
	go together(clients, func(first int) {
		client := bulkProducer()
		for batch := first; ; batch += clients {
			time.Sleep(time.Until(began.Add(time.Duration(batch) * pause)))
			for range recordsPerBatch {
				client.Produce(ctx, &kgo.Record{Partition: int32(batch % partitions), Value: value}, count)
			}
		}
	})
	return reportRate(&acknowledged)
}

// The clients share the partitions, and read them from their start. The rate is that of bytes.
func readers(clients, _ int) figures {
	partitions := partitionCount()
	var read atomic.Int64
	go together(clients, func(first int) {
		own := map[int32]kgo.Offset{}
		for partition := first; partition < partitions; partition += clients {
			own[int32(partition)] = kgo.NewOffset().AtStart()
		}

		client := must(kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: own})))
		for {
			fetches := client.PollFetches(context.Background())
			check(fetches.Err())
			fetches.EachRecord(func(record *kgo.Record) { read.Add(int64(len(record.Value))) })
		}
	})
	return reportRate(&read)
}

// Each client waits for so many milliseconds on all partitions of an empty topic, again and again. Like librdkafka, it
// has no fetch session. The rate is that of fetches.
func idleConsumers(clients, waitMillis int) figures {
	wanted := kmsg.FetchRequestTopic{Topic: topic}
	for index := range partitionCount() {
		partition := kmsg.NewFetchRequestTopicPartition()
		partition.Partition, partition.PartitionMaxBytes = int32(index), 1<<20
		wanted.Partitions = append(wanted.Partitions, partition)
	}
	request := kmsg.NewFetchRequest()
	request.Version, request.MinBytes, request.MaxWaitMillis = 12, 1, int32(waitMillis)
	request.Topics = []kmsg.FetchRequestTopic{wanted}

	var fetches atomic.Int64
	go together(clients, func(client int) {
		// Real consumers do not fetch in step.
		time.Sleep(time.Duration(waitMillis) * time.Millisecond * time.Duration(client) / time.Duration(clients))
		for c := connect(); ; fetches.Add(1) {
			checkCode(c.call(&request).(*kmsg.FetchResponse).ErrorCode)
		}
	})
	return reportRate(&fetches)
}
