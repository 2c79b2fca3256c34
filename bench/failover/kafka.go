package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
)

// The size of the cluster in bench/kafka/Kraft.java.
const (
	kafkaControllers = 3
	kafkaBrokers     = 6
)

// runKafka runs the driver, which prints the fields of one result per line.
func (o *options) runKafka(ctx context.Context) (results []result, err error) {
	dir, err := os.MkdirTemp(o.dir, "kafka")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	// The classes come first, because one of them replaces the logger.
	classPath := o.kafka + string(filepath.ListSeparator) + filepath.Join(o.kafka, "*")
	driver := exec.CommandContext(ctx, "java", "-XX:+UseSerialGC", "-cp", classPath, "Kraft",
		dir, strconv.Itoa(o.partitions), strconv.Itoa(o.buckets))
	driver.Cancel = func() error { return driver.Process.Signal(syscall.SIGTERM) } // it then stops the controllers
	driver.Stderr = os.Stderr
	out, err := driver.Output()
	if err != nil {
		return nil, fmt.Errorf("run Kafka: %w", err)
	}

	for line := range bytes.Lines(out) {
		var r result
		if _, err := fmt.Sscan(string(line), &r.event, &r.name, &r.seconds); err != nil {
			return nil, fmt.Errorf("parse %q from Kafka's driver: %w", line, err)
		}
		results = append(results, r)
	}
	return results, nil
}
