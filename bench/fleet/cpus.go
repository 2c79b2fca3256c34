package fleet

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// cpuList has the numbers of some CPUs.
type cpuList []int

// launcher returns the start of a command line that runs a program on these CPUs.
func (l cpuList) launcher() []string {
	var numbers []string
	for _, cpu := range l {
		numbers = append(numbers, strconv.Itoa(cpu))
	}
	return []string{"taskset", "-c", strings.Join(numbers, ",")}
}

// divideCPUs confines this process to one half of its CPUs, and returns the other half. A single CPU is shared.
func divideCPUs() (cpuList, error) {
	var own unix.CPUSet
	if err := unix.SchedGetaffinity(0, &own); err != nil {
		return nil, fmt.Errorf("read CPU affinity: %w", err)
	}

	var all cpuList
	for cpu := 0; len(all) < own.Count(); cpu++ {
		if own.IsSet(cpu) {
			all = append(all, cpu)
		}
	}
	if len(all) == 1 {
		return all, nil
	}

	others := all[:len(all)/2]
	for _, cpu := range others {
		own.Clear(cpu)
	}
	runtime.GOMAXPROCS(own.Count())
	return others, confineThreads(&own)
}

// confineThreads sets the affinity of all threads of this process. New threads inherit it.
func confineThreads(cpus *unix.CPUSet) error {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return err
	}

	for _, thread := range threads {
		id, err := strconv.Atoi(thread.Name())
		if err != nil {
			return err
		}
		err = unix.SchedSetaffinity(id, cpus)
		if err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("set CPU affinity: %w", err)
		}
	}
	return nil
}
