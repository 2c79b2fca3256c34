// Command reserve exposes package testkit to shell scripts. It prints reserved addresses on one line
// and holds them until it is terminated.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func main() {
	n := flag.Int("n", 1, "number of addresses")
	flag.Parse()
	r, err := testkit.Reserve(*n)
	if err != nil {
		log.Fatal(err)
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, os.Interrupt, syscall.SIGTERM)
	fmt.Println(strings.Join(r.Addrs, " "))
	<-stop
	_ = r.Close()
}
