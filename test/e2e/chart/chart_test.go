// Package chart validates the rendered Helm chart. The kubernetes package runs it.
package chart

import (
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/yaml"

	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	root       = "../../../"
	chart      = root + "deploy/helm/stave"
	everything = "--values=testdata/everything.yaml"
)

// custom has the fields of custom resources that the tests check.
type custom struct {
	Kind     string
	Metadata struct {
		Name                string
		Labels, Annotations map[string]string
	}
	Data map[string]string
	Spec struct {
		SecretName, CommonName string
		DNSNames               []string
		IssuerRef              struct{ Name string }
		Selector               struct{ MatchLabels map[string]string }
		Groups                 []any
		PodMetricsEndpoints    []struct {
			Port        string
			Relabelings []struct{ Replacement string }
			TLSConfig   struct {
				ServerName string
				KeySecret  struct{ Name string }
			}
		}
	}
}

type release struct {
	service  corev1.Service
	set      appsv1.StatefulSet
	job      batchv1.Job
	budget   policyv1.PodDisruptionBudget
	policy   networkingv1.NetworkPolicy
	hook     batchv1.Job // issues the certificates
	hookRole rbacv1.Role
	text     string
	objects  map[string]custom // by KIND/NAME
}

func runHelm(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.Command("helm", args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	testkit.NoError(t, err)
	return string(out)
}

// notes returns what Helm prints after an installation.
func notes(t *testing.T, flags ...string) string {
	t.Helper()
	out := runHelm(t, append([]string{"install", "a", chart, "--dry-run=client"}, flags...)...)
	_, text, found := strings.Cut(out, "\nNOTES:\n")
	if !found {
		t.Fatalf("Helm printed no notes:\n%s", out)
	}
	return text
}

// render renders a release whose full name is "meta".
func render(t *testing.T, flags ...string) *release {
	t.Helper()
	return renderChart(t, "meta", chart, append(flags, "--set=fullnameOverride=meta")...)
}

// renderChart renders a release in the namespace "prod". It rejects unknown fields in built-in kinds.
func renderChart(t *testing.T, name, dir string, flags ...string) *release {
	t.Helper()
	out := runHelm(t, append([]string{"template", name, dir, "-n", "prod"}, flags...)...)
	r := &release{text: out, objects: map[string]custom{}}
	for doc := range strings.SplitSeq(out, "\n---\n") {
		var o custom
		testkit.NoError(t, yaml.Unmarshal([]byte(doc), &o))
		key := o.Kind + "/" + o.Metadata.Name
		if _, twice := r.objects[key]; twice {
			t.Fatalf("%s is rendered twice", key)
		}
		r.objects[key] = o

		job := &r.job
		role := new(rbacv1.Role)
		if o.Metadata.Annotations["helm.sh/hook"] != "" {
			job = &r.hook
			role = &r.hookRole
		}

		into, known := map[string]any{
			"Service": &r.service, "StatefulSet": &r.set, "Job": job, "PodDisruptionBudget": &r.budget,
			"NetworkPolicy": &r.policy, "ConfigMap": new(corev1.ConfigMap),
			"ServiceAccount": new(corev1.ServiceAccount), "Role": role, "RoleBinding": new(rbacv1.RoleBinding),
			"Issuer": new(any), "Certificate": new(any), "PodMonitor": new(any), "PrometheusRule": new(any),
		}[o.Kind]
		if !known {
			t.Fatalf("unexpected object:\n%s", doc)
		}
		testkit.NoError(t, yaml.UnmarshalStrict([]byte(doc), into))
	}
	return r
}

// issues reports whether the hook may write a Secret.
func (r *release) issues(secret string) bool {
	return slices.Contains(r.hookRole.Rules[0].ResourceNames, secret)
}

// hookFlag returns the values of one of the hook's flags.
func (r *release) hookFlag(name string) []string {
	for _, arg := range r.hook.Spec.Template.Spec.Containers[0].Args {
		if list, ok := strings.CutPrefix(arg, name+"="); ok {
			return strings.Split(list, ",")
		}
	}
	return nil
}

// selects reports whether a selector is not empty and matches the labels.
func selects(selector, labels map[string]string) bool {
	for key, value := range selector {
		if labels[key] != value {
			return false
		}
	}
	return len(selector) > 0
}

func TestReferencesResolve(t *testing.T) {
	reference, err := os.ReadFile(root + "docs/reference/cli.md")
	testkit.NoError(t, err)
	settings, err := os.ReadFile(root + "docs/reference/configuration.md")
	testkit.NoError(t, err)
	flags := strings.ReplaceAll(string(reference)+string(settings), "`", " ")

	// The reference omits the hook's command, which is hidden.
	source, err := os.ReadFile(root + "cmd/internal/cli/kubernetes/certs.go")
	testkit.NoError(t, err)
	hookFlags := ""
	for _, definition := range regexp.MustCompile(`Var\(&\S+, "([\w-]+)"`).FindAllSubmatch(source, -1) {
		hookFlags += "--" + string(definition[1]) + " "
	}

	for _, values := range []string{
		"--set=tls.source=external", "--set=maintenance=true", everything, "--values=" + chart + "/values-fluss.yaml",
	} {
		r := render(t, values)
		pod := r.set.Spec.Template
		job := r.job.Spec.Template
		for _, selector := range []map[string]string{
			r.service.Spec.Selector, r.budget.Spec.Selector.MatchLabels, r.set.Spec.Selector.MatchLabels,
			pod.Spec.TopologySpreadConstraints[0].LabelSelector.MatchLabels,
		} {
			if !selects(selector, pod.Labels) || selects(selector, job.Labels) {
				t.Errorf("%s: the selector %v must match %v, and not %v", values, selector, pod.Labels, job.Labels)
			}
		}

		for _, p := range r.service.Spec.Ports {
			if !slices.Contains(pod.Spec.Containers[0].Ports, corev1.ContainerPort{Name: p.Name, ContainerPort: p.Port}) {
				t.Errorf("%s: the server has no port %s with number %d", values, p.Name, p.Port)
			}
		}

		pod.Spec.Volumes = append(pod.Spec.Volumes, corev1.Volume{Name: r.set.Spec.VolumeClaimTemplates[0].Name})
		checkContainers(t, pod.Spec, flags)
		checkContainers(t, job.Spec, flags)
		checkContainers(t, r.hook.Spec.Template.Spec, hookFlags)
	}
}

func checkContainers(t *testing.T, pod corev1.PodSpec, flags string) {
	t.Helper()
	for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
		for _, m := range c.VolumeMounts {
			if i := slices.IndexFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name }); i < 0 {
				t.Errorf("container %s mounts the unknown volume %s", c.Name, m.Name)
			} else if pod.Volumes[i].Projected != nil && len(c.Ports) > 0 {
				t.Errorf("container %s has ports, and can read the keys of all nodes or an API token", c.Name)
			}
		}
		for _, arg := range c.Args {
			if name, _, _ := strings.Cut(arg, "="); name[0] == '-' && !strings.Contains(flags, name+" ") {
				t.Errorf("container %s has the unknown flag %s", c.Name, name)
			}
		}
	}
}

func TestCertificatesIdentifyOneOwner(t *testing.T) {
	helm := render(t, everything)
	managed := render(t, everything, "--set=tls.source=cert-manager")
	if managed.hook.Name != "" {
		t.Error("the chart issues certificates despite cert-manager")
	}
	services := []string{"meta", "meta.prod", "meta.prod.svc", "meta.prod.svc.example.internal"}
	if !slices.Equal(helm.hookFlag("--services"), services) || helm.hookFlag("--replicas")[0] != "5" {
		t.Errorf("the hook has the wrong arguments: %+v", helm.hook.Spec.Template.Spec.Containers)
	}

	for _, i := range []string{"0", "1", "2", "3", "4"} {
		pod := "meta-" + i
		secret := "meta-node-" + i
		spec := managed.objects["Certificate/"+secret].Spec
		if !helm.issues(secret) {
			t.Errorf("the hook may not write %s", secret)
		}
		if _, ok := managed.objects["Issuer/"+spec.IssuerRef.Name]; !ok || spec.SecretName != secret {
			t.Errorf("the Certificate for %s has the wrong issuer or Secret: %+v", secret, spec)
		}

		for _, host := range []string{
			pod + ".node.stave.invalid", pod + ".meta", pod + ".meta.prod.svc", "meta.prod.svc.example.internal",
		} {
			if !slices.Contains(spec.DNSNames, host) {
				t.Errorf("%s is not valid for %s: %v", secret, host, spec.DNSNames)
			}
		}
	}

	for _, name := range []string{"admin", "metrics", "app", "007", "no"} {
		if !helm.issues("meta-client-"+name) || !slices.Contains(helm.hookFlag("--clients"), name) {
			t.Errorf("the hook issues no certificate for client %s", name)
		}
		spec := managed.objects["Certificate/meta-client-"+name].Spec
		if spec.CommonName != name || len(spec.DNSNames) > 0 {
			t.Errorf("client %s has the Certificate %+v", name, spec)
		}
	}
}

func TestMonitoringReachesThePods(t *testing.T) {
	r := render(t, everything)
	monitor := r.objects["PodMonitor/meta"].Spec
	pod := r.set.Spec.Template
	endpoint := monitor.PodMetricsEndpoints[0]
	if !selects(monitor.Selector.MatchLabels, pod.Labels) || endpoint.Relabelings[0].Replacement != "stave" ||
		endpoint.Port != pod.Spec.Containers[0].ReadinessProbe.HTTPGet.Port.StrVal {
		t.Errorf("the PodMonitor does not scrape the HTTP ports as the job stave: %+v", monitor)
	}

	tls := endpoint.TLSConfig
	if !r.issues(tls.KeySecret.Name) || !slices.Contains(r.hookFlag("--services"), tls.ServerName) {
		t.Errorf("the certificates do not match %+v", tls)
	}

	text, err := os.ReadFile(root + "deploy/monitoring/stave.yml")
	testkit.NoError(t, err)
	var want custom
	testkit.NoError(t, yaml.Unmarshal(text, &want.Spec))
	if !reflect.DeepEqual(r.objects["PrometheusRule/meta"].Spec, want.Spec) {
		t.Error("the rules differ: copy deploy/monitoring/stave.yml to deploy/helm/stave/files/alerts.yml")
	}
}

func TestNetworkPolicyAdmitsOnlyTheRelease(t *testing.T) {
	r := render(t, "--set=networkPolicy.enabled=true")
	if p := r.policy.Spec; !selects(p.PodSelector.MatchLabels, r.set.Spec.Template.Labels) || len(p.Ingress) != 1 ||
		!selects(p.Ingress[0].From[0].PodSelector.MatchLabels, r.job.Spec.Template.Labels) {
		t.Errorf("unexpected policy: %+v", p)
	}
}

func TestInvalidValuesAreExplained(t *testing.T) {
	for args, words := range map[string]string{
		"a --set replicas=0":                                 "replicas 0 1",
		"a --set replicas=2":                                 "replicas 2 1 3",
		"a --set replicas=4":                                 "replicas 4 3 5",
		"a --set replicas=6":                                 "replicas 6 5 7",
		"a --set replicas=9":                                 "replicas 9 7",
		"a --set enabled=false":                              "enabled condition parent",
		"a --set global.storageClass.name=fast":              "global/storageClass object string",
		"a --set replicaCount=3":                             "replicaCount",
		"a --set tls.days=14":                                "days 14 30",
		"a --set tls.source=vault":                           "source vault cert-manager",
		"a --set tls.clients={My_App}":                       "clients My_App a-z",
		"a --set tls.issuerRef.name=ca":                      "tls.source helm cert-manager",
		"a --set backup.to=/backups":                         "backup/to /backups s3://",
		"a --set backup.retention=30d":                       "retention 30d hms",
		"a --set backup.credentialsSecret=s3":                "backup.to s3://",
		"a --set zookeeper.jaasSecret=users":                 "zookeeper.enabled false jaasSecret",
		"a --set storage.size=10GB":                          "size 10GB MGT",
		"a --set zookeeper.enabled=true,zookeeper.tls=false": "zookeeper.tls jaasSecret allowAnonymous",

		"a --set monitoring.enabled=true,networkPolicy.enabled=true": "networkPolicy.monitoring empty",

		"a.b": "release a.b 39",
	} {
		out, err := exec.Command("helm", strings.Fields("template "+args+" "+chart)...).CombinedOutput()
		for word := range strings.FieldsSeq(words) {
			if err == nil || !strings.Contains(string(out), word) {
				t.Errorf("%s: want an error that contains %q, got %v: %.300s", args, word, err, out)
			}
		}
	}
}
