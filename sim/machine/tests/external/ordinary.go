// Uses the parts of Go's library that ordinary clients need, and prints what it saw.
package main

import (
	"context"
	"fmt"
	"io"
	"math/rand"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	start := time.Now()
	time.Sleep(3 * time.Second)
	fmt.Println("slept", time.Since(start).Round(time.Second))
	fmt.Println("read", string(must(os.ReadFile("ordinary.go"))[:7]))

	listener := must(net.Listen("tcp", ":0"))
	go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, request *http.Request) {
		io.WriteString(out, request.URL.Path)
	}))
	response := must(http.Get(fmt.Sprintf("http://localhost:%d/path", listener.Addr().(*net.TCPAddr).Port)))
	fmt.Println("served", string(must(io.ReadAll(response.Body))))
	_, err := net.LookupHost("name.invalid")
	fmt.Println("look-up failed", err != nil)

	// Busy goroutines that read the clock or yield let the others run.
	var isDone atomic.Bool
	go func() {
		for !isDone.Load() {
			time.Now()
		}
	}()
	go func() {
		for !isDone.Load() {
			runtime.Gosched()
		}
	}()
	time.Sleep(20 * time.Millisecond)
	isDone.Store(true)

	func() {
		defer func() { fmt.Println("recovered", recover() != nil) }()
		var missing *int
		fmt.Println(*missing)
	}()

	terminated, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	<-terminated.Done()
	fmt.Println("terminated")
	fmt.Println(rand.Int(), time.Now().UnixNano(), os.Getpid())
}
