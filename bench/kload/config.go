package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"net"
	"os"
	"regexp"
	"strings"
	"sync"

	"github.com/magiconair/properties"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var configPath = flag.String("config", "", "a Kafka client properties file, of which only the security settings are used")

var clientProperties = sync.OnceValue(func() *properties.Properties {
	if *configPath == "" {
		return properties.NewProperties()
	}
	loader := properties.Loader{Encoding: properties.ISO_8859_1, DisableExpansion: true}
	loaded, err := loader.LoadFile(*configPath)
	must(err)
	return loaded
})

func property(key, fallback string) string {
	return strings.TrimSpace(clientProperties().GetString(key, fallback))
}

func securityProtocol() string {
	protocol := strings.ToUpper(property("security.protocol", "PLAINTEXT"))
	switch protocol {
	case "PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL":
	default:
		fail("security.protocol %q is unknown; use PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL", protocol)
	}
	return protocol
}

// configuredTLS returns the TLS settings of -config, or nil if its protocol has no TLS. The host name is always verified.
func configuredTLS() *tls.Config {
	if !strings.HasSuffix(securityProtocol(), "SSL") {
		return nil
	}
	config := &tls.Config{DynamicRecordSizingDisabled: true}
	if certificates := readPEM("ssl.truststore", "certificates"); len(certificates) > 0 {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(certificates) {
			fail("the truststore has no PEM certificate; put the cluster's CA certificate in ssl.truststore.location")
		}
	}
	if key := readPEM("ssl.keystore", "key"); len(key) > 0 {
		pair, err := tls.X509KeyPair(readPEM("ssl.keystore", "certificate.chain"), key)
		if err != nil {
			fail("cannot load the keystore, which needs an unencrypted key and its certificates: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config
}

// readPEM returns the file of a keystore or truststore, or else the value of its inline property.
func readPEM(store, inlineKey string) []byte {
	path := property(store+".location", "")
	if path == "" {
		// Line continuations remove the line breaks that Go requires around the markers.
		marker := regexp.MustCompile(`\s*(-----(BEGIN|END) [A-Z ]+-----)\s*`)
		return []byte(marker.ReplaceAllString(property(store+"."+inlineKey, ""), "\n$1\n"))
	}
	contents, err := os.ReadFile(path)
	must(err)
	if !strings.Contains(string(contents), "-----BEGIN ") {
		fail("%s.location: %s is not a PEM file; convert it with keytool or openssl", store, path)
	}
	return contents
}

// mechanism returns the SASL mechanism of -config, or nil if its protocol has no SASL.
var mechanism = sync.OnceValue(func() sasl.Mechanism {
	if !strings.HasPrefix(securityProtocol(), "SASL") {
		return nil
	}
	name := property("sasl.mechanism", "GSSAPI")
	switch name {
	case "PLAIN":
		return plain.Auth{User: jaasOption("username"), Pass: jaasOption("password")}.AsMechanism()
	case "SCRAM-SHA-256":
		return scram.Auth{User: jaasOption("username"), Pass: jaasOption("password")}.AsSha256Mechanism()
	case "SCRAM-SHA-512":
		return scram.Auth{User: jaasOption("username"), Pass: jaasOption("password")}.AsSha512Mechanism()
	}
	fail("sasl.mechanism %s is not supported; use PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512", name)
	return nil
})

func jaasOption(name string) string {
	option := regexp.MustCompile(`(\w+)\s*=\s*(?:"((?:\\.|[^"\\])*)"|'((?:\\.|[^'\\])*)'|([^\s;]+))`)
	for _, match := range option.FindAllStringSubmatch(property("sasl.jaas.config", ""), -1) {
		if match[1] == name {
			return regexp.MustCompile(`\\(.)`).ReplaceAllString(match[2]+match[3]+match[4], "$1")
		}
	}
	fail(`sasl.jaas.config has no %s; add %[1]s="..." to it`, name)
	return ""
}

// authenticate performs the SASL exchange on a raw connection, if -config requires one.
func authenticate(connection net.Conn, address string) {
	if mechanism() == nil {
		return
	}
	handshake := &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: mechanism().Name()}
	must(kerr.ErrorForCode(exchange(connection, handshake).(*kmsg.SASLHandshakeResponse).ErrorCode))
	session, message, err := mechanism().Authenticate(context.Background(), address)
	must(err)
	for isDone := false; !isDone; {
		request := &kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: message}
		response := exchange(connection, request).(*kmsg.SASLAuthenticateResponse)
		must(kerr.ErrorForCode(response.ErrorCode))
		isDone, message, err = session.Challenge(response.SASLAuthBytes)
		must(err)
	}
}
