// Small services. Each is a franz-go client that produces JSON with zstd and a linger of 5 ms, and consumes in a group.
// Two services share a topic and a group.
//
// The argument is a job of benchmarks/client/job.py, with the keys topics, rate and records; the output is its events.
// A latency lasts from when a record is due until a consumer has it.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"comparison/access"
	"github.com/twmb/franz-go/pkg/kgo"
)

const waitMax = 60 * time.Second

type job struct {
	Access                    access.Settings
	Topics                    []string
	Partitions, Rate, Records int
}

func (j *job) connection() []kgo.Opt {
	if j.Access["security.protocol"] != "SASL_SSL" {
		return []kgo.Opt{j.Access.Seeds()}
	}
	return []kgo.Opt{j.Access.Seeds(), kgo.DialTLSConfig(j.Access.TLS()), j.Access.Login()}
}

const numberStart, numberDigits = len(`{"number":"`), 10

// Returns about 500 bytes of JSON, which compress as real events do.
func order(number int, choices *rand.Rand) []byte {
	text := fmt.Appendf(make([]byte, 0, 600), `{"number":"%0*d","id":"%016x","state":"paid","lines":[`, numberDigits, number, choices.Uint64())
	for line := range 5 {
		if line > 0 {
			text = append(text, ',')
		}
		const format = `{"product":"P-%05d","title":"item %d","count":%d,"cents":%d,"currency":"EUR"}`
		text = fmt.Appendf(text, format, choices.Intn(5000), choices.Intn(300), 1+choices.Intn(4), choices.Intn(20000))
	}
	return append(text, "]}"...)
}

type run struct {
	job
	start                    atomic.Pointer[time.Time]
	taken                    []atomic.Int64
	arrived, greeted, failed atomic.Int64
}

func (r *run) due(number int) time.Time {
	return r.start.Load().Add(time.Duration(number) * time.Second / time.Duration(r.Rate))
}

type service struct {
	*kgo.Client
	assigned atomic.Int64
}

func (r *run) startService(topic string) *service {
	made := new(service)
	count := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, changed map[string][]int32) {
			made.assigned.Add(int64(sign * len(changed[topic])))
		}
	}
	client, err := kgo.NewClient(append(r.connection(),
		kgo.MetadataMinAge(200*time.Millisecond),
		kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(5*time.Millisecond), kgo.ProducerBatchCompression(kgo.ZstdCompression()),
		kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.OnPartitionsAssigned(count(1)), kgo.OnPartitionsRevoked(count(-1)), kgo.OnPartitionsLost(count(-1)),
	)...)
	if err != nil {
		log.Fatal(err)
	}
	made.Client = client
	go func() {
		for fetches := client.PollFetches(context.Background()); !fetches.IsClientClosed(); fetches = client.PollFetches(context.Background()) {
			fetches.EachRecord(r.receive)
		}
	}()
	return made
}

// A record without a value is a greeting. One that arrives twice counts as failed.
func (r *run) receive(record *kgo.Record) {
	if len(record.Value) == 0 {
		r.greeted.Add(1)
		return
	}
	number, err := strconv.Atoi(string(record.Value[numberStart : numberStart+numberDigits]))
	if err != nil {
		log.Fatal(err)
	}
	if r.taken[number].CompareAndSwap(0, int64(time.Since(r.due(number)))) {
		r.arrived.Add(1)
	} else {
		r.failed.Add(1)
	}
}

func (r *run) send(from *service, record *kgo.Record) {
	from.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
		if err != nil {
			r.failed.Add(1)
		}
	})
}

func waitUntil(condition func() bool) bool {
	for end := time.Now().Add(waitMax); !condition() && time.Now().Before(end); {
		time.Sleep(5 * time.Millisecond)
	}
	return condition()
}

// Returns when the groups are balanced, and a greeting of every producer has arrived through each of its partitions.
func (r *run) settle(services []*service) {
	for _, one := range services {
		if !waitUntil(func() bool { return 2*int(one.assigned.Load()) == r.Partitions }) {
			log.Fatal("a group did not share its partitions evenly")
		}
		for partition := range r.Partitions {
			r.send(one, &kgo.Record{Partition: int32(partition)})
		}
	}
	if !waitUntil(func() bool { return int(r.greeted.Load()) >= len(services)*r.Partitions }) {
		log.Fatal("the first records did not arrive")
	}
}

func cpuSeconds() float64 {
	var used syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &used)
	return float64(used.Utime.Nano()+used.Stime.Nano()) / 1e9
}

func main() {
	r := new(run)
	if err := json.Unmarshal([]byte(os.Args[1]), &r.job); err != nil {
		log.Fatal(err)
	}
	r.taken = make([]atomic.Int64, r.Records)
	var services []*service
	for _, topic := range r.Topics {
		services = append(services, r.startService(topic), r.startService(topic))
	}
	r.settle(services)

	fmt.Println(`{"event": "begin"}`)
	choices, cpuAtBegin, start := rand.New(rand.NewSource(1)), cpuSeconds(), time.Now()
	r.start.Store(&start)
	for number := range r.Records {
		time.Sleep(time.Until(r.due(number)))
		value := order(number, choices)
		partition := int32(choices.Intn(r.Partitions))
		r.send(services[choices.Intn(len(services))], &kgo.Record{Key: []byte(strconv.Itoa(number)), Value: value, Partition: partition})
	}
	sending := time.Since(start)
	waitUntil(func() bool { return int(r.arrived.Load()) == r.Records })
	failed := r.failed.Load() + int64(r.Records) - r.arrived.Load()
	values := map[string]any{"seconds": time.Since(start).Seconds(), "sending_s": sending.Seconds(), "failed": failed}
	output := json.NewEncoder(os.Stdout)
	output.Encode(map[string]any{"event": "end", "phase": "", "client_cpu_s": cpuSeconds() - cpuAtBegin, "values": values})

	taken := make([]float64, r.Records)
	for number := range taken {
		taken[number] = time.Duration(r.taken[number].Load()).Seconds()
	}
	for _, one := range services {
		one.Close()
	}
	output.Encode(map[string]any{"event": "latencies", "taken": taken})
	// The benchmark answers the last event, and would meet a closed pipe.
	bufio.NewReader(os.Stdin).ReadString('\n')
}
