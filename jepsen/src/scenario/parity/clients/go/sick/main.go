// The application of the scenario sick-member. The arguments are the endpoints, of which the first falls sick.
// The certificates are in the working directory.
//
// The program enables authentication and prints a JSON line for each request. After SIGTERM, it checks the leases, the
// events and the writes, and prints a summary. SIGUSR1 ends the pause before gRPC's next connection attempt.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	user, password  = "application", "secret"
	prefix, lastKey = "key/", "key/last"
	keys            = 1000
	ttlSeconds      = 10
	requestInterval = 40 * time.Millisecond
	requestTimeout  = 3 * time.Second
	historyTimeout  = 40 * time.Second
	catchUpTimeout  = 5 * time.Second
)

var background = context.Background()

type line map[string]any

type change struct {
	revision int64
	value    string
}

func main() {
	endpoints := os.Args[1:]
	healthy := endpoints[len(endpoints)-1]
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGUSR1)
	start := enableAuthentication(healthy)
	holders := []*holder{
		hold(background, endpoints[0], endpoints, start),
		hold(clientv3.WithRequireLeader(background), endpoints[0], endpoints, start),
		hold(clientv3.WithRequireLeader(background), healthy, endpoints, start),
	}
	client := connect(user, endpoints...)
	var pending sync.WaitGroup
	var acknowledged sync.Map
	ticks := time.Tick(requestInterval)
	for number := 0; ; number++ {
		select {
		case <-ticks:
			pending.Go(func() { request(client, fmt.Sprint(number), &acknowledged) })
		case received := <-signals:
			if received == syscall.SIGUSR1 {
				client.ActiveConnection().ResetConnectBackoff()
				continue
			}
			pending.Wait()
			summarize(connect(user, healthy), start, holders, &acknowledged)
			return
		}
	}
}

// connect has the timeouts of kube-apiserver. The client's certificate names no user.
func connect(name string, endpoints ...string) *clientv3.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile("ca.pem")))
	identity := must(tls.LoadX509KeyPair("client.pem", "client-key.pem"))
	return must(clientv3.New(clientv3.Config{
		Endpoints:            endpoints,
		Username:             name,
		Password:             password,
		TLS:                  &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}},
		DialTimeout:          20 * time.Second,
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		Logger:               zap.NewNop(),
	}))
}

// enableAuthentication returns the next revision.
func enableAuthentication(endpoint string) int64 {
	client := connect("", endpoint)
	defer client.Close()
	for _, name := range []string{"root", user} {
		must(client.RoleAdd(background, name))
		must(client.UserAdd(background, name, password))
		must(client.UserGrantRole(background, name, name))
	}
	must(client.RoleGrantPermission(background, user, "a", "z", clientv3.PermissionType(clientv3.PermReadWrite)))
	revision := must(client.Get(background, lastKey)).Header.Revision
	must(client.AuthEnable(background))
	return revision + 1
}

// request sends a random request, because a fixed order could fall into step with the round robin.
func request(client *clientv3.Client, value string, acknowledged *sync.Map) {
	ctx, cancel := context.WithTimeout(background, requestTimeout)
	defer cancel()
	key := fmt.Sprint(prefix, rand.Intn(keys))
	result := line{"began": time.Now().UnixMicro()}
	var err error
	switch choice := rand.Intn(20); {
	case choice == 0:
		result["kind"] = "login"
		_, err = client.Authenticate(ctx, user, password)
	case choice < 10:
		result["kind"] = "get"
		var response *clientv3.GetResponse
		if response, err = client.Get(ctx, key); err == nil {
			result["member"] = response.Header.MemberId
		}
	default:
		result["kind"] = "put"
		var response *clientv3.PutResponse
		if response, err = client.Put(ctx, key, value); err == nil {
			result["member"] = response.Header.MemberId
			acknowledged.Store(change{response.Header.Revision, value}, nil)
		}
	}
	result["ended"] = time.Now().UnixMicro()
	if err != nil {
		result["error"] = err.Error()
	}
	emit(result)
}

// A holder is a client with a lease and a watch.
type holder struct {
	lease   clientv3.LeaseID
	gaveUp  atomic.Bool
	watcher *watcher
}

// hold opens its streams at the endpoint first, and then learns the other endpoints.
func hold(watchContext context.Context, first string, endpoints []string, start int64) *holder {
	client := connect(user, first)
	h := &holder{lease: must(client.Grant(background, ttlSeconds)).ID}
	renewals := must(client.KeepAlive(background, h.lease))
	<-renewals
	h.watcher = watch(watchContext, client, start)
	client.SetEndpoints(endpoints...)
	go func() {
		for range renewals {
		}
		h.gaveUp.Store(true)
	}()
	return h
}

// A watcher collects the changes up to lastKey. Its results are valid once done is closed.
type watcher struct {
	changes []change
	silence time.Duration
	cancel  context.CancelFunc
	done    chan struct{}
}

// watch reopens a watch that ends, as an application must that requires a leader.
func watch(ctx context.Context, client *clientv3.Client, next int64) *watcher {
	ctx, cancel := context.WithCancel(ctx)
	w := &watcher{cancel: cancel, done: make(chan struct{})}
	open := func() clientv3.WatchChan {
		return client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(next))
	}
	responses := open()
	go func() {
		defer close(w.done)
		heard := time.Now()
		for ; ctx.Err() == nil; responses = open() {
			for response := range responses {
				if err := response.Err(); err != nil {
					emit(line{"watch_ended": time.Now().UnixMicro(), "error": err.Error()})
				}
				for _, event := range response.Events {
					w.silence = max(w.silence, time.Since(heard))
					heard, next = time.Now(), event.Kv.ModRevision+1
					w.changes = append(w.changes, change{event.Kv.ModRevision, string(event.Kv.Value)})
					if string(event.Kv.Key) == lastKey {
						return
					}
				}
			}
			time.Sleep(100 * time.Millisecond)
		}
		w.silence = max(w.silence, time.Since(heard))
	}()
	return w
}

func (w *watcher) finish(timeout time.Duration) []change {
	time.AfterFunc(timeout, w.cancel)
	<-w.done
	return w.changes
}

// summarize compares what the clients saw with the history of a healthy member.
func summarize(client *clientv3.Client, start int64, holders []*holder, acknowledged *sync.Map) {
	last := change{must(client.Put(background, lastKey, "")).Header.Revision, ""}
	history := watch(background, client, start).finish(historyTimeout)
	if !slices.Contains(history, last) {
		panic("the history has not arrived in time")
	}
	values := map[string]bool{}
	for _, applied := range history {
		values[applied.value] = true
		acknowledged.Delete(applied)
	}
	var writesLost, leasesLost, watchesWrong int
	var silence time.Duration
	for range acknowledged.Range {
		writesLost++
	}
	for _, h := range holders {
		if !slices.Equal(h.watcher.finish(catchUpTimeout), history) {
			watchesWrong++
		}
		silence = max(silence, h.watcher.silence)
		if h.gaveUp.Load() || must(client.TimeToLive(background, h.lease)).TTL < 0 {
			leasesLost++
		}
	}
	emit(line{
		"silence":         silence.Microseconds(),
		"leases_lost":     leasesLost,
		"watches_wrong":   watchesWrong,
		"writes_lost":     writesLost,
		"writes_repeated": len(history) - len(values),
	})
}

func emit(fields line) {
	fmt.Printf("%s\n", must(json.Marshal(fields)))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
