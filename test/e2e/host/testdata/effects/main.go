// Command effects prints the global state of a process that has imported Stave's stable packages. It prints it again
// after it has started and closed a node.
package main

import (
	"context"
	"expvar"
	"flag"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/encoding"

	"example.com/host/early"
	"github.com/stavedb/stave"
	_ "github.com/stavedb/stave/client"
	_ "github.com/stavedb/stave/tablet"
)

func main() {
	printState()

	srv, err := stave.Start(context.Background(), stave.Config{Dir: "data"})
	if err != nil {
		panic(err)
	}
	if _, err := srv.Client().Put(context.Background(), "key", nil); err != nil {
		panic(err)
	}
	if err := srv.Close(); err != nil {
		panic(err)
	}

	// A goroutine may have been waited for, but not have exited yet.
	for deadline := time.Now().Add(time.Minute); runtime.NumGoroutine() > 1 && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	printState()
}

func printState() {
	fmt.Println("goroutines:", runtime.NumGoroutine())

	log.Print("probe")
	fmt.Println("the host's log handler has only its own record:", strings.Count(early.Log.String(), "\n") == 1)
	early.Log.Reset()

	fmt.Println("the environment is unchanged:", slices.Equal(os.Environ(), early.Environment))
	fmt.Println("GC percent:", debug.SetGCPercent(100))
	fmt.Println("memory limit:", debug.SetMemoryLimit(-1))
	fmt.Println("SIGPIPE is ignored:", signal.Ignored(syscall.SIGPIPE))
	fmt.Printf("gRPC codec: %T\n", encoding.GetCodecV2("proto"))

	var flags, variables, paths, metrics []string
	flag.VisitAll(func(f *flag.Flag) { flags = append(flags, f.Name) })
	fmt.Println("flags:", flags)
	expvar.Do(func(v expvar.KeyValue) { variables = append(variables, v.Key) })
	fmt.Println("expvar:", variables)

	for _, path := range []string{"/", "/metrics", "/debug/pprof/", "/debug/vars", "/debug/requests", "/debug/events"} {
		_, pattern := http.DefaultServeMux.Handler(&http.Request{Method: http.MethodGet, URL: &url.URL{Path: path}})
		if pattern != "" {
			paths = append(paths, path)
		}
	}
	fmt.Println("default HTTP handlers:", paths)

	families, err := prometheus.DefaultGatherer.Gather()
	if err != nil {
		panic(err)
	}
	for _, family := range families {
		namespace, _, _ := strings.Cut(family.GetName(), "_")
		metrics = append(metrics, namespace)
	}
	fmt.Println("default Prometheus namespaces:", slices.Compact(metrics))
}
