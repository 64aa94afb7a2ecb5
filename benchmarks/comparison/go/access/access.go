// Package access translates librdkafka's settings for franz-go.
package access

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

type Settings map[string]string

func (s Settings) Seeds() kgo.Opt {
	return kgo.SeedBrokers(strings.Split(s["bootstrap.servers"], ",")...)
}

func (s Settings) TLS() *tls.Config {
	authority, err := os.ReadFile(s["ssl.ca.location"])
	if err != nil {
		log.Fatal(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	return &tls.Config{RootCAs: trusted}
}

func (s Settings) Login() kgo.Opt {
	return kgo.SASL(plain.Auth{User: s["sasl.username"], Pass: s["sasl.password"]}.AsMechanism())
}
