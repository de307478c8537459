// Logs in with franz-go or sarama, writes a record and reads it.
//
//	login CLIENT ADDRESS TOPIC AUTHORITY MECHANISM USER SECRET
//
// With the mechanism SSL the secret is a PEM file with a key and a certificate.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	xdg "github.com/xdg-go/scram"
)

type login struct {
	address, topic, mechanism, user, secret string
	tls                                     *tls.Config
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	a := os.Args
	l := login{a[2], a[3], a[5], a[6], a[7], &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"}}
	l.tls.RootCAs.AppendCertsFromPEM(must(os.ReadFile(a[4])))
	if l.mechanism == "SSL" {
		l.tls.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(l.secret, l.secret))}
	}
	fmt.Println(map[string]func() string{"franz-go": l.withFranz, "sarama": l.withSarama}[a[1]]())
}

func (l login) withFranz() string {
	options := []kgo.Opt{kgo.SeedBrokers(l.address), kgo.DialTLSConfig(l.tls), kgo.RequestRetries(1)}
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: l.user, Pass: l.secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: l.user, Pass: l.secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: l.user, Pass: l.secret}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: l.secret}.AsMechanism(),
	}
	if mechanism, ok := mechanisms[l.mechanism]; ok {
		options = append(options, kgo.SASL(mechanism))
	}
	client := must(kgo.NewClient(append(options, kgo.ConsumeTopics(l.topic), kgo.ConsumerGroup(l.topic))...))
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	must(0, client.Ping(ctx))
	must(client.ProduceSync(ctx, &kgo.Record{Topic: l.topic, Value: []byte("hello")}).First())
	fetches := client.PollRecords(ctx, 1)
	return string(must(fetches.Records(), fetches.Err())[0].Value)
}

type scramClient struct {
	*xdg.ClientConversation
	hash xdg.HashGeneratorFcn
}

func (c *scramClient) Begin(user, password, actsFor string) error {
	c.ClientConversation = must(c.hash.NewClient(user, password, actsFor)).NewConversation()
	return nil
}

func (l login) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: l.secret}, nil
}

func (l login) withSarama() string {
	config := sarama.NewConfig()
	config.Producer.Return.Successes, config.Producer.RequiredAcks = true, sarama.WaitForAll
	config.Metadata.Retry.Max = 1
	config.Net.TLS.Enable, config.Net.TLS.Config = true, l.tls
	s := &config.Net.SASL
	s.Enable, s.Mechanism, s.User, s.Password = l.mechanism != "SSL", sarama.SASLMechanism(l.mechanism), l.user, l.secret
	hash := map[string]xdg.HashGeneratorFcn{"SCRAM-SHA-256": xdg.SHA256, "SCRAM-SHA-512": xdg.SHA512}[l.mechanism]
	s.TokenProvider, s.SCRAMClientGeneratorFunc = l, func() sarama.SCRAMClient { return &scramClient{hash: hash} }
	client := must(sarama.NewClient([]string{l.address}, config))
	producer := must(sarama.NewSyncProducerFromClient(client))
	partition, offset, err := producer.SendMessage(&sarama.ProducerMessage{Topic: l.topic, Value: sarama.StringEncoder("hello")})
	consumer := must(must(sarama.NewConsumerFromClient(client)).ConsumePartition(l.topic, partition, must(offset, err)))
	return string((<-consumer.Messages()).Value)
}
