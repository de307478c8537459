package main

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Two members of a group read all of the topic between them, commit, and leave nothing for a third.
func consumeInGroup(ctx context.Context, admin *kadm.Client, broker, topic string, want int) error {
	group := topic + "-group"
	member := func() (*kgo.Client, error) {
		return kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.DisableAutoCommit())
	}
	got := make(chan int)
	errs := make(chan error, 2)
	reading, stop := context.WithCancel(ctx)
	defer stop()
	for i := 0; i < 2; i++ {
		client, err := member()
		if err != nil {
			return err
		}
		go func() {
			defer client.Close()
			for reading.Err() == nil {
				fetches := client.PollFetches(reading)
				if err := client.CommitUncommittedOffsets(ctx); err != nil {
					errs <- err
					return
				}
				select {
				case got <- fetches.NumRecords():
				case <-reading.Done():
				}
			}
			errs <- nil
		}()
	}
	for read := 0; read < want; {
		select {
		case count := <-got:
			read += count
		case err := <-errs:
			return fmt.Errorf("after %d records: %w", read, err)
		}
	}
	stop()
	for i := 0; i < 2; i++ {
		if err := <-errs; err != nil {
			return err
		}
	}
	// The members leave in the background.
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		lags, err := admin.Lag(ctx, group)
		if err != nil {
			return err
		}
		lag := lags[group]
		if lag.Error() == nil && lag.Lag.Total() == 0 && lag.State == "Empty" {
			break
		}
		if time.Now().After(end) {
			return fmt.Errorf("%s is %s and lags by %d: %v", group, lag.State, lag.Lag.Total(), lag.Error())
		}
	}
	deleted, err := admin.DeleteGroup(ctx, group)
	if err != nil {
		return err
	}
	return deleted.Err
}
