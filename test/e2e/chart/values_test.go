package chart

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// schema is a part of values.schema.json.
type schema struct {
	Ref         string `json:"$ref"`
	Type        any    // a name, or a list of names
	Properties  map[string]schema
	Definitions map[string]schema
}

// schemaKeys returns the JSON type of every value by its path. Helm rejects a key of values.yaml that is not one.
func schemaKeys(t *testing.T) map[string]string {
	text, err := os.ReadFile(chart + "/values.schema.json")
	testkit.NoError(t, err)
	var top schema
	testkit.NoError(t, json.Unmarshal(text, &top))

	keys := map[string]string{}
	var walk func(prefix string, parent schema)
	walk = func(prefix string, parent schema) {
		for name, s := range parent.Properties {
			if s.Ref != "" {
				s = top.Definitions[strings.TrimPrefix(s.Ref, "#/definitions/")]
			}
			if names, ok := s.Type.([]any); ok {
				s.Type = names[0]
			}

			if len(s.Properties) > 0 {
				walk(prefix+name+".", s)
			} else {
				keys[prefix+name] = fmt.Sprint(s.Type)
			}
		}
	}
	walk("", top)
	return keys
}

func TestEveryValueHasAnEffect(t *testing.T) {
	byType := map[string]string{
		"string": `"changed"`, "boolean": "true", "object": `{"changed": "yes"}`, "array": `[{"name": "changed"}]`,
	}
	byKey := map[string]string{
		"replicas": "1", "stopWaitSeconds": "0", "storage.size": `"1Gi"`, "extraArgs": `["--pprof"]`,
		"image.pullPolicy": `"Never"`, "global.imagePullPolicy": `"Never"`, "global.image.pullPolicy": `"Never"`,
		"tls.source": `"external"`, "tls.days": "90", "tls.clients": `["app"]`,
		"backup.to": `"s3://changed"`, "backup.interval": `"2h"`, "backup.retention": `"2h"`,
		"zookeeper.tls": "false", "monitoring.rules": "false",
		"spread.nodes": `"ignored"`, "spread.zones": `"ignored"`,

		"global.compatibility.openshift.adaptSecurityContext": `"force"`,
	}
	// These values turn on the feature that the keys with a prefix belong to.
	features := map[string]string{
		"tls.issuerRef.":           "tls.source=cert-manager",
		"backup.":                  "backup.to=s3://backups",
		"zookeeper.jaasSecret":     "zookeeper.enabled=true",
		"zookeeper.tls":            "zookeeper.enabled=true,zookeeper.jaasSecret=users",
		"zookeeper.allowAnonymous": "zookeeper.enabled=true,zookeeper.jaasSecret=users,zookeeper.tls=false",
		"monitoring.rules":         "monitoring.enabled=true",
		"monitoring.labels":        "monitoring.enabled=true",
		"networkPolicy.clients":    "networkPolicy.enabled=true",
		"networkPolicy.monitoring": "networkPolicy.enabled=true",
	}

	keys := schemaKeys(t)
	delete(keys, "enabled") // see TestSubchart
	for key := range byKey {
		if keys[key] == "" {
			t.Errorf("the schema has no key %s", key)
		}
	}

	unchanged := map[string]string{} // by the values that turn on the feature
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		feature := ""
		for prefix, values := range features {
			if strings.HasPrefix(key, prefix) {
				feature = values
			}
		}
		if unchanged[feature] == "" {
			unchanged[feature] = runHelm(t, "template", "a", chart, "--set="+feature)
		}

		value, ok := byKey[key]
		if !ok {
			value = byType[keys[key]]
		}

		// Helm applies --set after --set-json, so the feature must not set the key itself.
		flags := []string{"template", "a", chart, "--set-json=" + key + "=" + value}
		if !strings.HasPrefix(feature, key+"=") {
			flags = append(flags, "--set="+feature)
		}
		if runHelm(t, flags...) == unchanged[feature] {
			t.Errorf("%s=%s has no effect", key, value)
		}
	}
	t.Logf("changed %d values", len(keys))
}

// A key without a value in a values file is null, and Helm then deletes its default.
func TestNullIsLikeEmpty(t *testing.T) {
	null := render(t, "--set=global=null,commonLabels=null,commonAnnotations=null,podLabels=null,podAnnotations=null",
		"--set=jobs.podLabels=null,tolerations=null,imagePullSecrets=null,nodeSelector=null")
	if null.text != render(t).text {
		t.Errorf("null values changed the rendering:\n%s", null.text)
	}
}

func TestUnusedValuesAreReported(t *testing.T) {
	for _, flags := range [][]string{nil, {everything}, {"--values=" + chart + "/values-fluss.yaml"}} {
		if text := notes(t, flags...); strings.Contains(text, "WARNING") {
			t.Errorf("%v: unexpected warning:\n%s", flags, text)
		}
	}

	text := notes(t, everything, "--set=backup.to=,backup.credentialsSecret=,backup.interval=2h,backup.retention=2h",
		"--set=zookeeper.enabled=false,zookeeper.jaasSecret=,zookeeper.tls=false,zookeeper.allowAnonymous=true",
		"--set=monitoring.enabled=false,monitoring.rules=false,networkPolicy.enabled=false,tls.source=external")
	for _, key := range []string{
		"backup.interval", "backup.retention", "zookeeper.tls", "zookeeper.allowAnonymous", "monitoring.rules",
		"monitoring.labels", "networkPolicy.clients", "networkPolicy.monitoring", "tls.days", "tls.clients",
		"clusterDomain",
	} {
		if !strings.Contains(text, key+" has no effect") {
			t.Errorf("the notes do not report %s:\n%s", key, text)
		}
	}
}

func (r *release) pods() []corev1.PodTemplateSpec {
	return []corev1.PodTemplateSpec{r.set.Spec.Template, r.job.Spec.Template, r.hook.Spec.Template}
}

func TestStorageClassPrecedence(t *testing.T) {
	for values, want := range map[string]string{
		"global.defaultStorageClass=c":                       "c",
		"global.defaultStorageClass=c,global.storageClass=b": "b",
		"global.defaultStorageClass=c,global.storageClass=":  "c",
		"global.storageClass=b,storage.className=a":          "a",
		"global.storageClass=b,storage.className=-":          "",
		"global.storageClass=-":                              "",
	} {
		class := render(t, "--set="+values).set.Spec.VolumeClaimTemplates[0].Spec.StorageClassName
		if class == nil {
			t.Errorf("%s: the claim has the default class, want %q", values, want)
		} else if *class != want {
			t.Errorf("%s: the class is %q, want %q", values, *class, want)
		}
	}
}

func TestRegistryPrecedence(t *testing.T) {
	for values, want := range map[string]string{
		"global.image.registry=c.test":                                  "c.test/stavedb/stave:1",
		"global.image.registry=c.test,global.imageRegistry=b.test/hub/": "b.test/hub/stavedb/stave:1",
		"global.imageRegistry=b.test,image.registry=a.test":             "a.test/stavedb/stave:1",
		"global.imageRegistry=b.test,image.repository=team/stave":       "b.test/team/stave:1",
		"global.imageRegistry=b.test,image.repository=host:5000/stave":  "b.test/stave:1",
		"global.imageRegistry=b.test,image.repository=localhost/stave":  "b.test/stave:1",
		"global.image=parent:2,image.repository=stave":                  "stave:1",
	} {
		for _, pod := range render(t, "--set-string=image.tag=1,"+values).pods() {
			for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
				if c.Image != want {
					t.Errorf("%s: container %s has the image %s, want %s", values, c.Name, c.Image, want)
				}
			}
		}
	}
}

func TestGlobalValuesReachEveryPod(t *testing.T) {
	const merged = `
imagePullSecrets: [{name: own}, {name: both}, {name: parent}]
nodeSelector: {disk: own, pool: parent, empty: ""}
tolerations: [{key: own}, {key: parent}]
priorityClassName: own`
	var want corev1.PodSpec
	testkit.NoError(t, yaml.UnmarshalStrict([]byte(merged), &want))

	r := render(t, "--values=testdata/global.yaml")
	metadata := map[string]string{"team": "own", "cost": "parent", "mesh": "parent"}
	for _, pod := range r.pods() {
		got := corev1.PodSpec{
			ImagePullSecrets: pod.Spec.ImagePullSecrets, NodeSelector: pod.Spec.NodeSelector,
			Tolerations: pod.Spec.Tolerations, PriorityClassName: pod.Spec.PriorityClassName,
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("the pod has %+v, want %+v", got, want)
		}
		if !selects(metadata, pod.Labels) || !selects(metadata, pod.Annotations) {
			t.Errorf("the labels are %v and the annotations are %v, want %v in both", pod.Labels, pod.Annotations, metadata)
		}
		if !selects(r.policy.Spec.Ingress[0].From[0].PodSelector.MatchLabels, pod.Labels) {
			t.Errorf("a global label has replaced one of the chart's: %v", pod.Labels)
		}
	}
}
