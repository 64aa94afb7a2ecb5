// Go's gRPC as the other end of Exchange, with its smallest windows. It sends every message back.
//
//	peer serve              prints its port
//	peer call ADDRESS       calls node 1 as node 9
//
// With CERTIFICATE, KEY and AUTHORITY in the environment, it uses TLS.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
)

const window = 65535

type raw struct{}

func (raw) Name() string                      { return "proto" }
func (raw) Marshal(value any) ([]byte, error) { return *value.(*[]byte), nil }
func (raw) Unmarshal(data []byte, value any) error {
	*value.(*[]byte) = append([]byte{}, data...)
	return nil
}

type stream interface {
	SendMsg(any) error
	RecvMsg(any) error
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func echo(call stream) error {
	for {
		var message []byte
		if err := call.RecvMsg(&message); err != nil {
			return err
		}
		if err := call.SendMsg(&message); err != nil {
			return err
		}
	}
}

func security() credentials.TransportCredentials {
	if os.Getenv("CERTIFICATE") == "" {
		return insecure.NewCredentials()
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("AUTHORITY"))))
	own := must(tls.LoadX509KeyPair(os.Getenv("CERTIFICATE"), os.Getenv("KEY")))
	return credentials.NewTLS(&tls.Config{Certificates: []tls.Certificate{own}, RootCAs: trusted, ClientCAs: trusted, ClientAuth: tls.RequireAndVerifyClientCert})
}

func serve() {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	answer := func(_ any, call grpc.ServerStream) error {
		if err := call.SendHeader(metadata.Pairs("chronik-sender", "9", "chronik-incarnation", "1")); err != nil {
			return err
		}
		return echo(call)
	}
	log.Fatal(grpc.NewServer(
		grpc.Creds(security()), grpc.ForceServerCodec(raw{}), grpc.UnknownServiceHandler(answer), grpc.HeaderTableSize(0),
		grpc.StaticStreamWindowSize(window), grpc.StaticConnWindowSize(window),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Millisecond}),
	).Serve(listener))
}

func call(address string) {
	connection := must(grpc.NewClient(address, grpc.WithTransportCredentials(security()), grpc.WithNoProxy(),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window)))
	caller := metadata.AppendToOutgoingContext(context.Background(), "chronik-cluster-id-bin", "cluster-id-of-16",
		"chronik-sender", "9", "chronik-target", "1", "chronik-incarnation", "1", "chronik-lane", "0")
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	fmt.Println(echo(must(connection.NewStream(caller, both, "/chronik.raft.RaftService/Exchange", grpc.ForceCodec(raw{})))))
}

func main() {
	if os.Args[1] == "serve" {
		serve()
	} else {
		call(os.Args[2])
	}
}
