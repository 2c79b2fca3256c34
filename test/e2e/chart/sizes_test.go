package chart

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

var sizes = []int{1, 3, 5, 7}

func TestResizingRestartsNoPod(t *testing.T) {
	three := render(t)
	for _, size := range []int{1, 5, 7} {
		other := render(t, fmt.Sprint("--set=replicas=", size))
		if !reflect.DeepEqual(three.set.Spec.Template, other.set.Spec.Template) {
			t.Errorf("%d replicas: the pod template depends on replicas", size)
		}
		if !reflect.DeepEqual(three.job.Spec, other.job.Spec) {
			t.Errorf("%d replicas: the Job depends on replicas, so one that starts late would undo a resize", size)
		}
		if three.job.Name == other.job.Name {
			t.Errorf("%d replicas: both Jobs are named %s, but a Job is immutable", size, other.job.Name)
		}
	}
}

// members returns the first n pods in the format of --initial-cluster.
func members(n int) string {
	var list []string
	for i := range n {
		list = append(list, fmt.Sprintf("meta-%d=meta-%[1]d.meta.prod.svc:7601", i))
	}
	return strings.Join(list, ",")
}

// serverFlag returns the value of one of the server's flags, with the variables from the ConfigMap expanded.
func (r *release) serverFlag(name string) string {
	server := r.set.Spec.Template.Spec.Containers[0]
	value := ""
	for _, arg := range server.Args {
		if rest, ok := strings.CutPrefix(arg, name+"="); ok {
			value = rest
		}
	}

	for _, env := range server.Env {
		if env.ValueFrom == nil || env.ValueFrom.ConfigMapKeyRef == nil {
			continue
		}
		ref := env.ValueFrom.ConfigMapKeyRef
		value = strings.ReplaceAll(value, "$("+env.Name+")", r.objects["ConfigMap/"+ref.Name].Data[ref.Key])
	}
	return value
}

func TestEverySizeWaitsOnlyForItsOwnPods(t *testing.T) {
	for _, size := range sizes {
		r := render(t, fmt.Sprint("--set=replicas=", size))
		if got, want := r.serverFlag("--initial-cluster"), members(min(size, 3)); got != want {
			t.Errorf("%d replicas: the initial members are %s, want %s", size, got, want)
		}
		if got, want := r.objects["ConfigMap/meta-members"].Data["MEMBERS"], members(size); got != want {
			t.Errorf("%d replicas: the voters are %s, want %s", size, got, want)
		}

		volumes := r.set.Spec.Template.Spec.Volumes
		secrets := slices.IndexFunc(volumes, func(v corev1.Volume) bool { return v.Name == "secrets" })
		usable := 0
		for _, source := range volumes[secrets].Projected.Sources {
			if r.issues(source.Secret.Name) {
				usable++
			} else if !*source.Secret.Optional {
				t.Errorf("%d replicas: the pods wait for %s, which is not issued", size, source.Secret.Name)
			}
		}
		if usable != size {
			t.Errorf("%d replicas: %d pods have a certificate", size, usable)
		}
	}
}

func TestBudgetProtectsOnlyAQuorum(t *testing.T) {
	for _, size := range sizes {
		r := render(t, fmt.Sprint("--set=networkPolicy.enabled=true,replicas=", size))
		if hasBudget := r.budget.Name != ""; hasBudget != (size > 1) {
			t.Errorf("%d replicas: the disruption budget is %+v", size, r.budget.Spec)
		}
		if r.policy.Name == "" {
			t.Errorf("%d replicas: the NetworkPolicy is missing", size)
		}
	}
}

func TestNotesMatchTheSize(t *testing.T) {
	for _, size := range sizes {
		text := notes(t, fmt.Sprint("--set=zookeeper.enabled=true,replicas=", size))
		if strings.Contains(text, "tolerates no failure") != (size == 1) {
			t.Errorf("%d replicas: the warning is wrong:\n%s", size, text)
		}
		if got, want := strings.Count(text, ":2181"), min(size, 3); got != want {
			t.Errorf("%d replicas: the notes have %d ZooKeeper addresses, want %d", size, got, want)
		}
	}
}
