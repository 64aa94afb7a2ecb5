// A TCP proxy on loopback that delays both directions, as a distant network does.
//
// Arguments: the round trip in ms, then LISTEN:TARGET for each pair of ports. It prints "ready", and ends with its standard input.
// TCP's own acknowledgements are not delayed, so its windows limit nothing.
package main

import (
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const chunkBytes, chunksMax = 256 << 10, 512

type chunk struct {
	buffer *[chunkBytes]byte
	size   int
	due    time.Time
}

var oneWay time.Duration
var buffers = sync.Pool{New: func() any { return new([chunkBytes]byte) }}

func setRoundTrip(text string) {
	ms, err := strconv.ParseFloat(text, 64)
	if err != nil {
		log.Fatal(err)
	}
	oneWay = time.Duration(ms * float64(time.Millisecond) / 2)
}

// Go's own timers can be a millisecond late, which is the whole delay of a short distance.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		span := syscall.NsecToTimespec(int64(left))
		syscall.Nanosleep(&span, nil)
	}
}

func forward(from, to net.Conn) {
	underWay := make(chan chunk, chunksMax)
	go func() {
		defer close(underWay)
		for {
			buffer := buffers.Get().(*[chunkBytes]byte)
			size, err := from.Read(buffer[:])
			if err != nil {
				return
			}
			underWay <- chunk{buffer, size, time.Now().Add(oneWay)}
		}
	}()
	for next := range underWay {
		sleepUntil(next.due)
		if _, err := to.Write(next.buffer[:next.size]); err != nil {
			from.Close()
		}
		buffers.Put(next.buffer)
	}
	to.Close()
}

func serve(listener net.Listener, target string) {
	for {
		caller, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		node, err := net.Dial("tcp", target)
		if err != nil {
			caller.Close()
			continue
		}
		go forward(caller, node)
		go forward(node, caller)
	}
}

func main() {
	setRoundTrip(os.Args[1])
	for _, pair := range os.Args[2:] {
		port, target, _ := strings.Cut(pair, ":")
		listener, err := net.Listen("tcp", "127.0.0.1:"+port)
		if err != nil {
			log.Fatal(err)
		}
		go serve(listener, "127.0.0.1:"+target)
	}
	fmt.Println("ready")
	io.Copy(io.Discard, os.Stdin)
}
