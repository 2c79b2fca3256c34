// Command etcd is an unmodified etcd server. It is built from source so that the comparison needs
// no release binary.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
