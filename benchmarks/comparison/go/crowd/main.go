// A crowd of idempotent producers, each a franz-go client with connections of its own.
//
// The argument is a job as JSON. Each line on the standard input is a command, and gets one line of JSON (benchmarks/comparison/crowd.py).
// A record is "CLIENT SEQUENCE".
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
	joinAtOnce     = 200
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

// Returns the seconds until each client has got a new record acknowledged.
func callRoll(crowd []*member) float64 {
	var back sync.WaitGroup
	start := time.Now()
	back.Add(len(crowd))
	for _, one := range crowd {
		one.send(back.Done)
	}
	back.Wait()
	return time.Since(start).Seconds()
}

// Lets one client send a hundred records a second. The result ends that, and returns their p99 in seconds.
func watch(bystander *member) func() float64 {
	var watching sync.WaitGroup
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
	stop := make(chan struct{})
	measure()
	watching.Go(func() { repeat(bystanderEvery, stop, measure) })
	return func() float64 {
		close(stop)
		watching.Wait()
		bystander.pending.Wait()
		slices.Sort(taken)
		return taken[len(taken)*99/100]
	}
}

func main() {
	var j job
	if err := json.Unmarshal([]byte(os.Args[1]), &j); err != nil {
		log.Fatal(err)
	}
	trust := j.Access.TLS()
	crowd := make([]*member, j.Clients)
	for number := range crowd {
		crowd[number] = newMember(j, trust, number)
	}

	var sending sync.WaitGroup
	stop := make(chan struct{})
	if j.EveryMs > 0 {
		for _, one := range crowd {
			sending.Go(func() { repeat(time.Duration(j.EveryMs)*time.Millisecond, stop, func() { one.send(func() {}) }) })
		}
	}
	var endWatch func() float64
	output := json.NewEncoder(os.Stdout)
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		switch commands.Text() {
		case "join":
			for some := range slices.Chunk(crowd, joinAtOnce) {
				callRoll(some)
			}
			output.Encode(nil)
		case "call":
			output.Encode(callRoll(crowd))
		case "cut":
			for _, one := range crowd {
				one.cut()
			}
			output.Encode(callRoll(crowd))
		case "watch":
			endWatch = watch(crowd[0])
			output.Encode(nil)
		case "p99":
			output.Encode(endWatch())
		case "end":
			close(stop)
			sending.Wait()
			counts := make([]int, len(crowd))
			for number, one := range crowd {
				one.pending.Wait()
				counts[number] = one.sent
			}
			output.Encode(counts)
		default:
			log.Fatalf("unknown command %q", commands.Text())
		}
	}
}
