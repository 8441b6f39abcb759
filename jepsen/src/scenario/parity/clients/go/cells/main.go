// The cells of etcd's Go client. The file protocol.rs describes the arguments, the input and the output.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	ttlSeconds     = 10
	requestTimeout = 10 * time.Second
	reopenInterval = 500 * time.Millisecond
)

var background = context.Background()

type cell struct {
	name   string
	client *clientv3.Client
}

func main() {
	var cells []cell
	for _, argument := range os.Args[1:] {
		name, endpoints, _ := strings.Cut(argument, "=")
		cells = append(cells, start(name, strings.Split(endpoints, ",")))
	}
	for {
		var number int64
		must(fmt.Scan(&number))
		for _, c := range cells {
			go c.request(number)
		}
	}
}

// start opens the streams at the first endpoint, and then adds the other endpoints.
func start(name string, endpoints []string) cell {
	c := cell{name, must(clientv3.New(configure(name, endpoints[0])))}
	lease := must(c.client.Grant(background, ttlSeconds)).ID
	written := must(c.client.Put(background, "lease/"+name, "", clientv3.WithLease(lease)))
	renewals := must(c.client.KeepAlive(background, lease))
	<-renewals
	go func() {
		for range renewals {
		}
		c.report("lost", 0, errors.New("the client gave up its lease"))
	}()
	c.watch(written.Header.Revision + 1)
	c.client.SetEndpoints(endpoints...)
	c.report("ready", 0, nil)
	return c
}

// configure has the timeouts of kube-apiserver.
func configure(name, endpoint string) clientv3.Config {
	config := clientv3.Config{
		Endpoints:            []string{endpoint},
		DialTimeout:          20 * time.Second,
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		Logger:               zap.NewNop(),
	}
	if password := os.Getenv("PARITY_PASSWORD"); password != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile("ca.pem")))
		identity := must(tls.LoadX509KeyPair("nameless.pem", "nameless-key.pem"))
		config.TLS = &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}}
		config.Username, config.Password = "application", password
	}
	if strings.HasPrefix(name, "go-interceptors/") {
		// These options, which applications use for metrics, replace the interceptors that retry.
		config.DialOptions = []grpc.DialOption{grpc.WithUnaryInterceptor(passCall), grpc.WithStreamInterceptor(passStream)}
	}
	return config
}

func passCall(ctx context.Context, method string, request, response any, connection *grpc.ClientConn,
	next grpc.UnaryInvoker, options ...grpc.CallOption) error {
	return next(ctx, method, request, response, connection, options...)
}

func passStream(ctx context.Context, stream *grpc.StreamDesc, connection *grpc.ClientConn, method string,
	next grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	return next(ctx, stream, connection, method, options...)
}

// watch returns once the watch is open, and reopens it whenever it ends.
func (c cell) watch(next int64) {
	ctx := background
	if strings.HasPrefix(c.name, "go-require-leader/") {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	responses := c.client.Watch(ctx, "tick", clientv3.WithRev(next))
	go func() {
		for {
			var err error
			for response := range responses {
				err = response.Err()
				for _, event := range response.Events {
					next = event.Kv.ModRevision + 1
					c.report("event", event.Kv.Version, nil)
				}
			}
			c.report("ended", 0, err)
			time.Sleep(reopenInterval)
			responses = c.client.Watch(ctx, "tick", clientv3.WithRev(next))
		}
	}()
}

func (c cell) request(number int64) {
	ctx, cancel := context.WithTimeout(background, requestTimeout)
	defer cancel()
	operation := clientv3.OpGet(fmt.Sprint("key/", number))
	if number%2 == 0 {
		operation = clientv3.OpPut(fmt.Sprint("put/", c.name, "/", number), "")
	}
	_, err := c.client.Do(ctx, operation)
	c.report("response", number, err)
}

func (c cell) report(kind string, number int64, err error) {
	message := ""
	if err != nil {
		message = fmt.Sprintf("%q", err)
	}
	fmt.Printf("%d\t%s\t%s\t%d\t%s\n", time.Now().UnixMilli(), c.name, kind, number, message)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
