// Package chart validates the rendered Helm chart. The kubernetes package runs it.
package chart

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"sigs.k8s.io/yaml"

	"github.com/stavedb/stave/certs"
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
	Metadata struct{ Name string }
	Spec     struct {
		SecretName, CommonName, JobLabel string
		DNSNames                         []string
		IssuerRef                        struct{ Name string }
		Selector                         struct{ MatchLabels map[string]string }
		Groups                           []any
		PodMetricsEndpoints              []struct {
			Port      string
			TLSConfig struct {
				ServerName string
				KeySecret  struct{ Name string }
			}
		}
	}
}

type release struct {
	service corev1.Service
	set     appsv1.StatefulSet
	job     batchv1.Job
	budget  policyv1.PodDisruptionBudget
	policy  networkingv1.NetworkPolicy
	secrets map[string]*corev1.Secret
	objects map[string]custom // by KIND/NAME
}

// render renders the release "meta" in the namespace "prod". It rejects unknown fields in built-in kinds.
func render(t *testing.T, flags ...string) *release {
	t.Helper()
	helm := exec.Command("helm", append([]string{"template", "meta", chart, "-n", "prod"}, flags...)...)
	helm.Stderr = t.Output()
	out, err := helm.Output()
	testkit.NoError(t, err)
	r := &release{secrets: map[string]*corev1.Secret{}, objects: map[string]custom{}}
	for doc := range strings.SplitSeq(string(out), "\n---\n") {
		var o custom
		testkit.NoError(t, yaml.Unmarshal([]byte(doc), &o))
		r.objects[o.Kind+"/"+o.Metadata.Name] = o
		if o.Kind == "Secret" {
			r.secrets[o.Metadata.Name] = new(corev1.Secret)
		}

		into, known := map[string]any{
			"Service": &r.service, "StatefulSet": &r.set, "Job": &r.job, "PodDisruptionBudget": &r.budget,
			"NetworkPolicy": &r.policy, "Secret": r.secrets[o.Metadata.Name], "ConfigMap": new(corev1.ConfigMap),
			"Issuer": new(any), "Certificate": new(any), "PodMonitor": new(any), "PrometheusRule": new(any),
		}[o.Kind]
		if !known {
			t.Fatalf("unexpected object:\n%s", doc)
		}
		testkit.NoError(t, yaml.UnmarshalStrict([]byte(doc), into))
	}
	return r
}

func (r *release) open(t *testing.T, secret string) *certs.Credentials {
	t.Helper()
	if r.secrets[secret] == nil {
		t.Fatalf("there is no Secret %q", secret)
	}
	dir := t.TempDir()
	for name, data := range r.secrets[secret].Data {
		testkit.NoError(t, os.WriteFile(filepath.Join(dir, name), data, 0o600))
	}
	c, err := certs.Open(certs.InDir(dir))
	testkit.NoError(t, err)
	return c
}

func TestReferencesResolve(t *testing.T) {
	reference, err := os.ReadFile(root + "docs/reference/cli.md")
	testkit.NoError(t, err)
	settings, err := os.ReadFile(root + "docs/reference/configuration.md")
	testkit.NoError(t, err)
	flags := strings.ReplaceAll(string(reference)+string(settings), "`", " ")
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
			if !maps.Equal(selector, pod.Labels) || maps.Equal(selector, job.Labels) {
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
	}
}

func checkContainers(t *testing.T, pod corev1.PodSpec, flags string) {
	t.Helper()
	for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
		for _, m := range c.VolumeMounts {
			if i := slices.IndexFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name }); i < 0 {
				t.Errorf("container %s mounts the unknown volume %s", c.Name, m.Name)
			} else if pod.Volumes[i].Projected != nil && len(c.Ports) > 0 {
				t.Errorf("container %s has ports, and can read the keys of all nodes", c.Name)
			}
		}
		for _, arg := range c.Args {
			if name, _, _ := strings.Cut(arg, "="); name[0] == '-' && !strings.Contains(flags, name+" ") {
				t.Errorf("container %s has the unknown flag %s", c.Name, name)
			}
		}
	}
}

func TestResizingRestartsNoPod(t *testing.T) {
	three := render(t)
	five := render(t, "--set=replicas=5")
	if !reflect.DeepEqual(three.set.Spec.Template, five.set.Spec.Template) {
		t.Error("the pod template depends on replicas")
	}
	if !reflect.DeepEqual(three.job.Spec, five.job.Spec) {
		t.Error("the Job depends on replicas, so one that starts late would undo a resize")
	}
	if three.job.Name == five.job.Name {
		t.Errorf("both Jobs are named %s, but a Job is immutable", five.job.Name)
	}
}

func TestCertificatesIdentifyOneOwner(t *testing.T) {
	helm := render(t, everything)
	managed := render(t, everything, "--set=tls.source=cert-manager")
	if len(managed.secrets) > 0 {
		t.Errorf("the chart creates %d Secrets despite cert-manager", len(managed.secrets))
	}

	for _, i := range []string{"0", "1", "2", "3", "4"} {
		pod := "meta-" + i
		secret := "meta-node-" + i
		c := helm.open(t, secret)
		spec := managed.objects["Certificate/"+secret].Spec
		if !slices.Equal(c.Nodes(), []string{pod}) {
			t.Errorf("%s identifies %v, want %s", secret, c.Nodes(), pod)
		}
		if _, ok := managed.objects["Issuer/"+spec.IssuerRef.Name]; !ok || spec.SecretName != secret {
			t.Errorf("the Certificate for %s has the wrong issuer or Secret: %+v", secret, spec)
		}

		for _, host := range []string{
			pod + ".node.stave.invalid", pod + ".meta", pod + ".meta.prod.svc", "meta.prod.svc.example.internal",
		} {
			if problem := c.Problem(host + ":7401"); problem != "" || !slices.Contains(spec.DNSNames, host) {
				t.Errorf("%s is not valid for %s: Helm: %q; cert-manager: %v", secret, host, problem, spec.DNSNames)
			}
		}
	}

	for _, name := range []string{"admin", "metrics", "app", "007", "no"} {
		c := helm.open(t, "meta-client-"+name)
		spec := managed.objects["Certificate/meta-client-"+name].Spec
		if c.Name() != name || spec.CommonName != name || len(c.Nodes())+len(spec.DNSNames) > 0 {
			t.Errorf("client %s has the %s for nodes %v, or the Certificate %+v", name, c, c.Nodes(), spec)
		}
	}
}

func TestMonitoringReachesThePods(t *testing.T) {
	r := render(t, everything)
	monitor := r.objects["PodMonitor/meta"].Spec
	pod := r.set.Spec.Template
	endpoint := monitor.PodMetricsEndpoints[0]
	if !maps.Equal(monitor.Selector.MatchLabels, pod.Labels) || pod.Labels[monitor.JobLabel] != "stave" ||
		endpoint.Port != pod.Spec.Containers[0].ReadinessProbe.HTTPGet.Port.StrVal {
		t.Errorf("the PodMonitor does not scrape the HTTP ports as the job stave: %+v", monitor)
	}

	r.open(t, endpoint.TLSConfig.KeySecret.Name)
	if problem := r.open(t, "meta-node-4").Problem(endpoint.TLSConfig.ServerName + ":7501"); problem != "" {
		t.Error(problem)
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
	if p := r.policy.Spec; !maps.Equal(p.PodSelector.MatchLabels, r.set.Spec.Template.Labels) || len(p.Ingress) != 1 ||
		!maps.Equal(p.Ingress[0].From[0].PodSelector.MatchLabels, r.job.Spec.Template.Labels) {
		t.Errorf("unexpected policy: %+v", p)
	}
}

func TestInvalidValuesAreExplained(t *testing.T) {
	for args, words := range map[string]string{
		"a --set replicas=2":                                 "replicas 2 3",
		"a --set replicas=4":                                 "replicas 4 3 5",
		"a --set replicas=7":                                 "replicas 7 5",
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
