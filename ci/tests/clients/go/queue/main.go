// Share consumers of franz-go.
//
//	queue BROKERS TOPIC work             until its input ends; as ci/tests/queues/Worker.java
//	queue BROKERS TOPIC GROUP MEMBERS N  accepts N records, and prints the seconds from the first to the last
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func member(group string) *kgo.Client {
	return must(kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareGroup(group), kgo.ShareMaxRecords(500), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.MetadataMinAge(200*time.Millisecond)))
}

func work(ctx context.Context) {
	client := member(os.Args[2])
	defer client.Close()
	for ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
			switch kind, _, _ := strings.Cut(string(record.Value), "-"); {
			case kind == "bad":
				record.Ack(kgo.AckReject)
			case kind == "poison", kind == "flaky" && record.DeliveryCount() == 1:
				record.Ack(kgo.AckRelease)
			default:
				fmt.Println(string(record.Value))
				record.Ack(kgo.AckAccept)
			}
		})
	}
}

func main() {
	ctx, stop := context.WithCancel(context.Background())
	if len(os.Args) == 4 {
		go func() {
			must(io.ReadAll(os.Stdin))
			stop()
		}()
		work(ctx)
		return
	}
	var remaining atomic.Int64
	var members sync.WaitGroup
	remaining.Store(int64(must(strconv.Atoi(os.Args[5]))))
	began := sync.OnceValue(time.Now)
	for range must(strconv.Atoi(os.Args[4])) {
		members.Add(1)
		go func() {
			defer members.Done()
			client := member(os.Args[3])
			defer client.Close()
			// A poll accepts the records of the one before.
			for ctx.Err() == nil {
				if count := client.PollFetches(ctx).NumRecords(); count > 0 {
					began()
					if remaining.Add(-int64(count)) <= 0 {
						stop()
					}
				}
			}
		}()
	}
	<-ctx.Done()
	stop()
	fmt.Println(time.Since(began()).Seconds())
	members.Wait()
}
