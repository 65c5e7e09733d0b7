package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// compose holds the fields of a Compose file that the tests use.
type compose struct {
	Services map[string]struct {
		Command     []string
		Environment map[string]string
	}
}

const httpToken = "5b1c6d0e9f3a4c2b"

// tokensFile returns the path of a file in which httpToken may append.
func tokensFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "tokens.txt")
	if err := os.WriteFile(path, []byte(httpToken+" append\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestComposeCommands runs the commands of the compose file, without containers: three
// archive nodes find each other, the server appends and reads, and each target of Prometheus has metrics.
func TestComposeCommands(t *testing.T) {
	text, err := os.ReadFile("../../deploy/compose.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file compose
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	// Map the containers' addresses and paths to local ones.
	names := []string{"redis://redis:6379", redistest.Start(t).URL(), "/run/secrets/tokens", tokensFile(t)}
	address := map[string]string{}
	for name := range file.Services {
		if strings.HasPrefix(name, "archive-") {
			address[name] = redistest.FreeAddr(t)
			names = append(names, name+":7461", address[name])
		}
	}
	public := redistest.FreeAddr(t)
	health := redistest.FreeAddr(t)
	names = append(names, "0.0.0.0:4437", public, "0.0.0.0:4438", health)

	var nodes, front sync.WaitGroup
	nodesCtx, stopNodes := context.WithCancel(context.Background())
	frontCtx, stopFront := context.WithCancel(context.Background())
	defer func() { // in the order of depends_on: the server archives at its stop
		stopFront()
		front.Wait()
		stopNodes()
		nodes.Wait()
	}()
	for name, service := range file.Services {
		if name == "redis" || name == "prometheus" {
			continue
		}
		here := strings.NewReplacer(append([]string{"0.0.0.0:7461", address[name], "/data", t.TempDir()}, names...)...)
		for variable, value := range service.Environment { // the services agree where they set the same one
			t.Setenv(variable, here.Replace(value))
		}
		args := make([]string, len(service.Command))
		for i, word := range service.Command {
			args[i] = here.Replace(word)
		}
		ctx, running := nodesCtx, &nodes
		if name == "serve" {
			ctx, running = frontCtx, &front
		}
		running.Go(func() {
			var problems bytes.Buffer
			if code := run(ctx, args, nil, io.Discard, &problems); code != exitOK && code != exitInterrupted {
				t.Errorf("%s ended with %d: %s", name, code, &problems)
			}
		})
	}
	request := func(method, body string) (status int, reply string, err error) {
		req, err := http.NewRequestWithContext(t.Context(), method, "http://"+public+"/shop/orders", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer "+httpToken)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return 0, "", err
		}
		defer resp.Body.Close()
		content, err := io.ReadAll(resp.Body)
		return resp.StatusCode, string(content), err
	}
	wait.For(t, "an append", func() bool {
		status, _, _ := request(http.MethodPost, `{"event":"hello"}`)
		return status == http.StatusNoContent
	})
	if _, reply, err := request(http.MethodGet, ""); err != nil || !strings.Contains(reply, `"hello"`) {
		t.Errorf("read: %s, %v", reply, err)
	}

	scraped, err := os.ReadFile("../../deploy/prometheus.yaml")
	if err != nil {
		t.Fatal(err)
	}
	targets := regexp.MustCompile(`"([\w-]+:\d+)"`).FindAllStringSubmatch(string(scraped), -1)
	if len(targets) != 4 {
		t.Errorf("Prometheus scrapes %v, want the server and three nodes", targets)
	}
	here := strings.NewReplacer(append(names, "serve:4438", health)...)
	for _, target := range targets {
		wait.For(t, "the metrics of "+target[1], func() bool {
			res, err := http.Get("http://" + here.Replace(target[1]) + "/metrics")
			if err != nil {
				return false
			}
			defer res.Body.Close()
			text, _ := io.ReadAll(res.Body)
			return bytes.Contains(text, []byte(`evtlog_tier_up{tier="bucket"} 1`)) || bytes.Contains(text, []byte("evtlog_raft_term"))
		})
	}
}

// manifest holds the fields of a Kubernetes object that the tests use.
type manifest struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string
	Metadata   struct{ Name string }
	Data       map[string]string
	Spec       struct {
		Replicas             int
		ServiceName          string `yaml:"serviceName"`
		Selector             yaml.Node
		Ports                []port
		VolumeClaimTemplates []struct{ Metadata struct{ Name string } } `yaml:"volumeClaimTemplates"`
		Template             struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     struct {
				Containers []container
				Volumes    []struct{ Name string }
			}
		}
	}
}

type port struct {
	Name          string
	Port          int
	ContainerPort int `yaml:"containerPort"`
}

type container struct {
	Args           []string
	Ports          []port
	LivenessProbe  probe                   `yaml:"livenessProbe"`
	ReadinessProbe probe                   `yaml:"readinessProbe"`
	VolumeMounts   []struct{ Name string } `yaml:"volumeMounts"`
}

type probe struct {
	HTTPGet struct{ Path, Port string } `yaml:"httpGet"`
}

func manifests(t *testing.T) (all []manifest) {
	t.Helper()
	files, err := filepath.Glob("../../deploy/kubernetes/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal("no manifests", err)
	}
	for _, path := range files {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
			var m manifest
			if err := d.Decode(&m); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Fatalf("%s: %v", path, err)
			}
			if m.APIVersion == "" || m.Kind == "" || m.Metadata.Name == "" {
				t.Errorf("%s: an object without apiVersion, kind or name", path)
			}
			all = append(all, m)
		}
	}
	return all
}

// The Kubernetes manifests must agree with each other, and contain valid arguments and
// configuration.
func TestKubernetesManifestsAreConsistent(t *testing.T) {
	t.Parallel()
	all := manifests(t)
	services := map[string]manifest{}
	workloads := 0
	for _, m := range all {
		if m.Kind == "Service" {
			services[m.Metadata.Name] = m
		}
		if text, ok := m.Data["serve.yaml"]; ok {
			checkConfigMap(t, text)
		}
	}
	for _, m := range all {
		if len(m.Spec.Template.Spec.Containers) == 0 {
			continue
		}
		workloads++
		var selector struct {
			MatchLabels map[string]string `yaml:"matchLabels"`
		}
		labels := m.Spec.Template.Metadata.Labels
		if err := m.Spec.Selector.Decode(&selector); err != nil || fmt.Sprint(selector.MatchLabels) != fmt.Sprint(labels) {
			t.Errorf("%s selects %v, its pods are %v", m.Metadata.Name, selector.MatchLabels, labels)
		}
		if name := m.Spec.ServiceName; name != "" && services[name].Kind == "" {
			t.Errorf("%s names the service %q, which does not exist", m.Metadata.Name, name)
		}
		checkContainer(t, m, m.Spec.Template.Spec.Containers[0])
	}
	if workloads != 2 || len(services) != 2 {
		t.Errorf("%d workloads and %d services, want 2 and 2", workloads, len(services))
	}
}

// The server faces the internet, so it can neither act as a node nor change the members.
func TestDeployedServerIsOnlyAClient(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile("../../deploy/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	const admin = "EVTLOG_ARCHIVE_ADMIN_TOKEN"
	for _, secret := range []string{admin, "evtlog-archive-admin", "evtlog-archive-tls"} {
		if !strings.Contains(read("kubernetes/archive.yaml"), secret) || strings.Contains(read("kubernetes/serve.yaml"), secret) {
			t.Errorf("kubernetes: the nodes must have %s, and the server must not", secret)
		}
	}
	var file compose
	if err := yaml.Unmarshal([]byte(read("compose.yaml")), &file); err != nil {
		t.Fatal(err)
	}
	for name, service := range file.Services {
		if has := service.Environment[admin] != ""; has != strings.HasPrefix(name, "archive-") {
			t.Errorf("compose: %s has the admin token: %t", name, has)
		}
	}
}

func checkContainer(t *testing.T, m manifest, c container) {
	t.Helper()
	ports, volumes := map[string]bool{}, map[string]bool{}
	for _, p := range c.Ports {
		ports[p.Name] = p.ContainerPort > 0
	}
	scraped := m.Spec.Template.Metadata.Annotations["prometheus.io/port"]
	if !slices.ContainsFunc(c.Ports, func(p port) bool {
		return p.Name == c.ReadinessProbe.HTTPGet.Port && fmt.Sprint(p.ContainerPort) == scraped
	}) {
		t.Errorf("%s: Prometheus is to scrape the port %q, which is not that of the probes", m.Metadata.Name, scraped)
	}
	for _, v := range m.Spec.Template.Spec.Volumes {
		volumes[v.Name] = true
	}
	for _, v := range m.Spec.VolumeClaimTemplates {
		volumes[v.Metadata.Name] = true
	}
	for path, p := range map[string]probe{"/livez": c.LivenessProbe, "/readyz": c.ReadinessProbe} {
		if p.HTTPGet.Path != path || !ports[p.HTTPGet.Port] {
			t.Errorf("%s: the probe %+v, want %s on one of the ports %v", m.Metadata.Name, p, path, ports)
		}
	}
	for _, v := range c.VolumeMounts {
		if !volumes[v.Name] {
			t.Errorf("%s mounts %s, which is no volume", m.Metadata.Name, v.Name)
		}
	}
	a := &app{stdout: io.Discard, stderr: io.Discard}
	cmd, rest, err := a.command().Find(c.Args)
	if err == nil {
		err = cmd.ParseFlags(rest)
	}
	if err != nil || !cmd.Runnable() {
		t.Errorf("%s: evtlog does not take %q: %v", m.Metadata.Name, c.Args, err)
	}
}

func checkConfigMap(t *testing.T, text string) {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, "serve.yaml")
	text = strings.ReplaceAll(text, "/secrets/tokens.txt", tokensFile(t))
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err := server.Load(path, func(string) (string, bool) { return "", false })
	if err == nil {
		cfg.Archive.CA, cfg.Archive.Cert, cfg.Archive.Key = "", "", "" // files of a Secret
		_, err = cfg.Check()
	}
	if err != nil {
		t.Errorf("the configuration of the server: %v", err)
	}
}
