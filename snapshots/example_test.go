package snapshots_test

import (
	"bytes"
	"errors"
	"fmt"
	"log"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/snapshots"
)

// A snapshot restores the same state, and a changed bit is detected.
func Example() {
	commands := []catalog.Command{
		state.ActivateIncarnation{ClusterID: "example", Incarnation: catalog.Incarnation{Number: 1, Random: 1}, Level: 1},
		catalog.CreateDatabase{Name: "shop"},
	}

	tx := state.New().Begin()
	for i, command := range commands {
		result, _ := tx.Apply(catalog.Revision(i+1), state.Envelope{}, command)
		if err := result.Err(); err != nil {
			log.Fatal(err)
		}
	}
	original := tx.Publish()

	var file bytes.Buffer
	if err := snapshots.Write(&file, snapshots.Content{State: original}); err != nil {
		log.Fatal(err)
	}
	data := file.Bytes()

	snapshot, err := snapshots.Read(bytes.NewReader(data), state.CurrentLevel)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("revision:", snapshot.Header.Revision)
	fmt.Println("databases:", snapshot.Header.Rows.Databases)
	fmt.Println("same state:", snapshot.State.Hash() == original.Hash())

	data[len(data)/2] ^= 1
	_, err = snapshots.Read(bytes.NewReader(data), state.CurrentLevel)
	fmt.Println("corruption detected:", errors.Is(err, snapshots.ErrCorrupt))

	// Output:
	// revision: 2
	// databases: 1
	// same state: true
	// corruption detected: true
}
