// Keeps many leases alive through one client, and fails if the client or the cluster loses one.
// Prints "granted" when all leases exist, and goes on until SIGTERM.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	ttlSeconds = 30
	granters   = 200
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	endpoint := flag.String("endpoint", "", "the client URL of a member")
	count := flag.Int64("leases", 0, "the number of leases")
	flag.Parse()
	ctx := context.Background()
	stopped, release := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer release()
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}, DialTimeout: 5 * time.Second}))

	var started, renewals atomic.Int64
	var granting sync.WaitGroup
	for range granters {
		granting.Go(func() {
			for started.Add(1) <= *count {
				id := must(client.Grant(ctx, ttlSeconds)).ID
				responses := must(client.KeepAlive(ctx, id))
				go func() {
					for range responses {
						renewals.Add(1)
					}
					log.Fatalf("lost lease %x after %d grants and %d renewals", id, started.Load(), renewals.Load())
				}()
			}
		})
	}
	granting.Wait()
	fmt.Println("granted")

	<-stopped.Done()
	if left := int64(len(must(client.Leases(ctx)).Leases)); left != *count {
		log.Fatalf("the cluster has %d of %d leases", left, *count)
	}
	fmt.Printf("%d leases are alive after %d renewals\n", *count, renewals.Load())
}
