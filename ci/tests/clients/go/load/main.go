// Load on a broker, for ci/bench. Prints its figures as one JSON object.
//
//	load HOST:PORT TOPIC KIND CLIENTS AMOUNT
//
// The function of each kind says what the amount is.
package main

import (
	"encoding/binary"
	"encoding/json"
	"io"
	"log"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type figures map[string]float64

var address, topic string

var kinds = map[string]func(clients, amount int) figures{
	"commits":             commits,
	"offsets":             offsets,
	"classic-rebalances":  classicRebalances,
	"consumer-rebalance":  consumerRebalance,
	"classic-heartbeats":  classicHeartbeats,
	"consumer-heartbeats": consumerHeartbeats,
	"transactions":        transactions,
	"transactional-ids":   transactionalIDs,
	"keyed-records":       keyedRecords,
	"steady-records":      steadyRecords,
	"fill":                fill,
	"bulk-records":        bulkRecords,
	"readers":             readers,
	"idle-consumers":      idleConsumers,
}

func main() {
	if len(os.Args) != 6 || kinds[os.Args[3]] == nil {
		log.Fatal("usage: load HOST:PORT TOPIC KIND CLIENTS AMOUNT")
	}
	address, topic = os.Args[1], os.Args[2]
	report(kinds[os.Args[3]](must(strconv.Atoi(os.Args[4])), must(strconv.Atoi(os.Args[5]))))
}

func report(measured figures) {
	check(json.NewEncoder(os.Stdout).Encode(measured))
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func checkCode(code int16) {
	check(kerr.ErrorForCode(code))
}

// Runs work for each client at once, and returns the seconds until all are done.
func together(clients int, work func(client int)) float64 {
	began := time.Now()
	var running sync.WaitGroup
	for client := range clients {
		running.Go(func() { work(client) })
	}
	running.Wait()
	return time.Since(began).Seconds()
}

func percentile(values []float64, share float64) float64 {
	slices.Sort(values)
	return values[int(share*float64(len(values)))]
}

// A connection without a client library, which would cost more than the broker does.
type connection struct{ net.Conn }

func connect() connection {
	return connection{must(net.Dial("tcp", address))}
}

var formatter = kmsg.NewRequestFormatter(kmsg.FormatterClientID("load"))

// The version must be a flexible one.
func (c connection) call(request kmsg.Request) kmsg.Response {
	must(c.Write(formatter.AppendRequest(nil, request, 0)))
	var length uint32
	check(binary.Read(c, binary.BigEndian, &length))
	frame := make([]byte, length)
	must(io.ReadFull(c, frame))
	const headerBytes = 5
	response := request.ResponseKind()
	check(response.ReadFrom(frame[headerBytes:]))
	return response
}
