// A producer of sarama with its defaults, as ci/tests/clients/test_defaults.py describes it.
//
//	counter BROKERS TOPIC
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

const pause = 5 * time.Millisecond

func main() {
	brokers := strings.Split(os.Args[1], ",")
	topic := os.Args[2]

	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	producer, err := sarama.NewAsyncProducer(brokers, config)
	if err != nil {
		log.Fatal(err)
	}

	go func() {
		for message := range producer.Successes() {
			fmt.Println("acknowledged", message.Value)
		}
	}()
	go func() {
		for failure := range producer.Errors() {
			fmt.Println("failed", failure.Msg.Value, failure.Err)
		}
	}()

	for number := 0; ; number++ {
		fmt.Println("sending", number)
		producer.Input() <- &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(strconv.Itoa(number))}
		time.Sleep(pause)
	}
}
