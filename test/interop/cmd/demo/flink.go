package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/flinkjob"
)

var days = []string{"2026-11-30", "2026-12-01", "2026-12-02"}

// runFlink runs examples/flink on a MiniCluster. While the job runs, the demo rescales the table
// and kills Stave's leader. It then reads the table back with Paimon's reader.
func runFlink(ctx context.Context, dir string) error {
	printStep("Starting three Stave nodes with TLS, and creating shop.orders with 4 buckets")
	example, err := flinkjob.Start(ctx, dir)
	if err != nil {
		return err
	}
	defer example.Close()

	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()

	printStep("Starting the Flink job at parallelism 3, with a token that has the role writer")
	job, err := example.RunLocal(ctx, 3)
	if err != nil {
		return err
	}
	defer job.Kill()

	if err := write(ctx, example, job, days[:1]); err != nil {
		return err
	}

	printStep("Rescaling to 6 buckets, with a client certificate that has the role admin")
	if err := example.Exec(ctx, "rescale", "--buckets", "6"); err != nil {
		return err
	}
	if err := write(ctx, example, job, days[:2]); err != nil {
		return err
	}

	printStep("Killing Stave's leader, and rescaling to 5 buckets with the dead node as the first endpoint")
	endpoints, err := example.Endpoints(ctx)
	if err != nil {
		return err
	}
	leader, err := example.Stave.Leader(ctx)
	if err != nil {
		return err
	}
	example.Stave.Kill(leader)

	if err := example.Exec(ctx, "rescale", "--buckets", "5", "--stave", strings.Join(endpoints, ",")); err != nil {
		return err
	}
	if err := write(ctx, example, job, days); err != nil {
		return err
	}

	printStep("Reading the table with Paimon's reader")
	partitions, err := example.Check(ctx, job)
	const format = "    %-12s%-15v%-16v%-14v%v\n"
	fmt.Printf(format, "partition", "Stave buckets", "Paimon buckets", "keys by scan", "by point query")
	for _, p := range partitions {
		fmt.Printf(format, p.Name, p.StaveCount, strings.Trim(fmt.Sprint(p.LakeCounts), "[]"),
			fmt.Sprint(p.Scanned, " of ", flinkjob.Keys), fmt.Sprint(p.Queried, " of ", flinkjob.Keys))
	}

	if err != nil {
		return err
	}
	fmt.Println("\nEvery key was found once with its latest value, and no bucket had two writers.")
	return nil
}

// write writes every key in the given partitions, and waits for the job to commit the rows.
func write(ctx context.Context, example *flinkjob.Example, job *testproc.Process, partitions []string) error {
	fmt.Printf("    Writing %d keys to %s\n", flinkjob.Keys, strings.Join(partitions, ", "))
	if err := example.Orders.Write(partitions...); err != nil {
		return err
	}
	return example.Await(ctx, job)
}
