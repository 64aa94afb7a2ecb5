// A crowd of idempotent producers, each a franz-go client with connections of its own, and one bystander that measures its latency.
//
// The argument is a job as JSON. Each line on the standard input is a command, and gets one line of JSON (benchmarks/comparison/crowd.py).
// A record is "CLIENT SEQUENCE". The bystander is the last client.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log"
	"math/rand"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"comparison/access"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	dialMax        = 10 * time.Second // franz-go's default
	bystanderEvery = 10 * time.Millisecond
)

type job struct {
	Access              access.Settings
	Topic               string
	Partitions, Clients int
	EveryMs             int `json:"every_ms"` // 0: a client sends only when it is asked to
}

type member struct {
	*kgo.Client
	number, partition int
	pending           sync.WaitGroup

	mutex   sync.Mutex
	sent    int
	sockets []*net.TCPConn
}

func newMember(j job, trust *tls.Config, number int) *member {
	made := &member{number: number, partition: number % j.Partitions}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialMax)
		defer cancel()
		socket, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		own := trust.Clone()
		own.ServerName, _, _ = net.SplitHostPort(address)
		secured := tls.Client(socket, own)
		if err := secured.HandshakeContext(ctx); err != nil {
			socket.Close()
			return nil, err
		}
		made.mutex.Lock()
		defer made.mutex.Unlock()
		made.sockets = append(made.sockets, socket.(*net.TCPConn))
		return secured, nil
	}
	client, err := kgo.NewClient(j.Access.Seeds(), j.Access.Login(), kgo.Dialer(dial), kgo.MetadataMinAge(200*time.Millisecond),
		kgo.DefaultProduceTopic(j.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.AlwaysRetryEOF()) // otherwise it takes a node that stops before its first response for a wrong configuration
	if err != nil {
		log.Fatal(err)
	}
	made.Client = client
	return made
}

// Sends the next record, and calls `done` when it is acknowledged. The client retries without a limit, so an error ends the program.
func (m *member) send(done func()) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	record := &kgo.Record{Value: fmt.Appendf(nil, "%d %d", m.number, m.sent), Partition: int32(m.partition)}
	m.sent++
	m.pending.Add(1)
	m.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
		if err != nil {
			log.Fatalf("a record of client %d has failed: %v", m.number, err)
		}
		done()
		m.pending.Done()
	})
}

func (m *member) cut() {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for _, socket := range m.sockets {
		socket.SetLinger(0) // no TIME_WAIT, or the ports would run out
		socket.Close()
	}
	m.sockets = nil
}

// Calls `step` regularly until `stop` is closed.
func repeat(every time.Duration, stop <-chan struct{}, step func()) {
	for pause := time.Duration(rand.Int63n(int64(every))); ; pause = every {
		select {
		case <-stop:
			return
		case <-time.After(pause):
			step()
		}
	}
}

// Returns the seconds until each client has got a new record acknowledged, and the bystander's p99 in that time.
func callRoll(crowd []*member, bystander *member) map[string]float64 {
	var back, watching sync.WaitGroup
	var mutex sync.Mutex
	var taken []float64
	measure := func() {
		sent := time.Now()
		bystander.send(func() {
			mutex.Lock()
			defer mutex.Unlock()
			taken = append(taken, time.Since(sent).Seconds())
		})
	}
	start, stop := time.Now(), make(chan struct{})
	measure()
	watching.Go(func() { repeat(bystanderEvery, stop, measure) })
	back.Add(len(crowd))
	for _, one := range crowd {
		one.send(back.Done)
	}
	back.Wait()
	seconds := time.Since(start).Seconds()
	close(stop)
	watching.Wait()
	bystander.pending.Wait()
	slices.Sort(taken)
	return map[string]float64{"seconds": seconds, "bystander_p99_s": taken[len(taken)*99/100]}
}

func main() {
	var j job
	if err := json.Unmarshal([]byte(os.Args[1]), &j); err != nil {
		log.Fatal(err)
	}
	trust := j.Access.TLS()
	everyone := make([]*member, j.Clients+1)
	for number := range everyone {
		everyone[number] = newMember(j, trust, number)
	}
	crowd, bystander := everyone[:j.Clients], everyone[j.Clients]
	bystander.send(func() {})
	bystander.pending.Wait()

	var sending sync.WaitGroup
	stop := make(chan struct{})
	if j.EveryMs > 0 {
		for _, one := range crowd {
			sending.Go(func() { repeat(time.Duration(j.EveryMs)*time.Millisecond, stop, func() { one.send(func() {}) }) })
		}
	}
	output := json.NewEncoder(os.Stdout)
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		switch commands.Text() {
		case "call":
			output.Encode(callRoll(crowd, bystander))
		case "cut":
			for _, one := range crowd {
				one.cut()
			}
			output.Encode(callRoll(crowd, bystander))
		case "end":
			close(stop)
			sending.Wait()
			counts := make([]int, len(everyone))
			for number, one := range everyone {
				one.pending.Wait()
				counts[number] = one.sent
			}
			output.Encode(counts)
		default:
			log.Fatalf("unknown command %q", commands.Text())
		}
	}
}
