package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	membersPerGroup = 5
	// Of the topic for offsets and for rebalances.
	partitions = 100
)

func commit(c connection, group string, count int32, offset int64) {
	committed := kmsg.OffsetCommitRequestTopic{Topic: topic}
	for partition := range count {
		committed.Partitions = append(committed.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: partition, Offset: offset})
	}
	request := kmsg.OffsetCommitRequest{Version: 8, Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{committed}}
	for _, partition := range c.call(&request).(*kmsg.OffsetCommitResponse).Topics[0].Partitions {
		checkCode(partition.ErrorCode)
	}
}

// Each client commits one offset of its own group, and waits for the response.
func commits(clients, seconds int) figures {
	var count atomic.Int64
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	took := together(clients, func(client int) {
		for c := connect(); time.Now().Before(end); {
			commit(c, fmt.Sprint("name-", client), 1, count.Add(1))
		}
	})
	return figures{"count": float64(count.Load()), "seconds": took}
}

// Each group commits all partitions once.
func offsets(clients, groups int) figures {
	return figures{"seconds": together(clients, func(client int) {
		for c, group := connect(), client; group < groups; group += clients {
			commit(c, fmt.Sprint("name-", group), partitions, 7)
		}
	})}
}

type member struct {
	connection
	group, id string
	epoch     int32
}

func (m *member) join(round int) *kmsg.JoinGroupResponse {
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{topic}, UserData: fmt.Append(nil, round)}
	joined := m.call(&kmsg.JoinGroupRequest{
		Version: 9, Group: m.group, MemberID: m.id, SessionTimeoutMillis: 45_000, RebalanceTimeoutMillis: 300_000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}},
	}).(*kmsg.JoinGroupResponse)
	if joined.ErrorCode != kerr.MemberIDRequired.Code {
		checkCode(joined.ErrorCode)
	}
	m.id, m.epoch = joined.MemberID, joined.Generation
	return joined
}

// All members join with another subscription, and get their assignments. Returns the seconds that this takes.
func rebalance(members []*member, round int) float64 {
	return together(len(members), func(at int) {
		m := members[at]
		joined := m.join(round)
		request := kmsg.SyncGroupRequest{
			Version: 5, Group: m.group, MemberID: m.id, Generation: m.epoch, ProtocolType: joined.ProtocolType, Protocol: joined.Protocol,
		}
		for partition, other := range joined.Members {
			assigned := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: topic, Partitions: []int32{int32(partition)}}}}
			request.GroupAssignment = append(request.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: other.MemberID, MemberAssignment: assigned.AppendTo(nil)})
		}
		checkCode(m.call(&request).(*kmsg.SyncGroupResponse).ErrorCode)
	})
}

// Once a group has a member, a rebalance waits for all that have an id.
func classicGroup(connections []connection) (members []*member) {
	group := rand.Text()
	for _, c := range connections {
		members = append(members, &member{connection: c, group: group})
		members[len(members)-1].join(0)
		if len(members) == 1 {
			rebalance(members, 0)
		}
	}
	rebalance(members, 0)
	return members
}

func connectMany(count int) (connections []connection) {
	for range count {
		connections = append(connections, connect())
	}
	return connections
}

// From the first JoinGroup to the last SyncGroup. When a member learns of a rebalance is up to its client.
func classicRebalances(clients, rounds int) figures {
	members := classicGroup(connectMany(clients))
	var took []float64
	for round := range rounds {
		took = append(took, rebalance(members, round+1))
	}
	return figures{"seconds": percentile(took, 0.5)}
}

// Real consumers start at once. Until each has its share.
func consumerRebalance(clients, _ int) figures {
	group, began := rand.Text(), time.Now()
	owned := make([]atomic.Int64, clients)
	for client := range clients {
		count := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
			return func(_ context.Context, _ *kgo.Client, changed map[string][]int32) {
				owned[client].Add(int64(sign * len(changed[topic])))
			}
		}
		defer must(kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.ServerSideBalancer(),
			kgo.OnPartitionsAssigned(count(1)), kgo.OnPartitionsRevoked(count(-1)))).Close()
	}
	for client := 0; client < clients; client++ {
		if owned[client].Load() != int64(partitions/clients) {
			client = -1
			time.Sleep(time.Millisecond)
		}
	}
	return figures{"seconds": time.Since(began).Seconds()}
}

func classicHeartbeats(clients, groups int) figures {
	return heartbeats(clients, groups, 3*time.Second, classicGroup, func(m *member) {
		request := kmsg.HeartbeatRequest{Version: 4, Group: m.group, MemberID: m.id, Generation: m.epoch}
		checkCode(m.call(&request).(*kmsg.HeartbeatResponse).ErrorCode)
	})
}

func consumerHeartbeats(clients, groups int) figures {
	beat := func(m *member) {
		request := kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: m.group, MemberID: m.id, MemberEpoch: m.epoch, RebalanceTimeoutMillis: -1}
		if m.epoch == 0 {
			request.RebalanceTimeoutMillis, request.SubscribedTopicNames = 300_000, []string{topic}
			request.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		}
		for {
			response := m.call(&request).(*kmsg.ConsumerGroupHeartbeatResponse)
			checkCode(response.ErrorCode)
			if m.epoch = response.MemberEpoch; response.Assignment == nil {
				return
			}
			// A client acknowledges an assignment at once.
			request.MemberEpoch, request.RebalanceTimeoutMillis, request.SubscribedTopicNames = m.epoch, -1, nil
			request.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
			for _, assigned := range response.Assignment.Topics {
				request.Topics = append(request.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic(assigned))
			}
		}
	}
	form := func(connections []connection) (members []*member) {
		group := rand.Text()
		for _, c := range connections {
			members = append(members, &member{connection: c, group: group, id: rand.Text()})
			beat(members[len(members)-1])
		}
		return members
	}
	return heartbeats(clients, groups, 5*time.Second, form, beat)
}

// Members share connections: a machine has too few ports for all. Prints an empty object when the groups are stable,
// and then sends two heartbeats of each member, evenly spread.
func heartbeats(clients, groups int, interval time.Duration, form func([]connection) []*member, beat func(*member)) figures {
	members := make([][]*member, clients)
	together(clients, func(client int) {
		connections := connectMany(membersPerGroup)
		for range groups / clients {
			members[client] = append(members[client], form(connections)...)
		}
	})
	time.Sleep(time.Second)
	together(clients, func(client int) {
		for _, m := range slices.Repeat(members[client], 2) {
			beat(m)
		}
	})
	report(figures{})
	began := time.Now()
	return figures{"seconds": together(clients, func(client int) {
		for turn, m := range slices.Repeat(members[client], 2) {
			due := interval * time.Duration(turn*clients+client) / time.Duration(groups*membersPerGroup)
			time.Sleep(time.Until(began.Add(due)))
			beat(m)
		}
	})}
}
