// Part of etcd's package `integration`, into which `run` copies it: every client of a test's cluster talks to
// one kvwatch-server. The members behind it keep running, for the parts of the tests that look into them.

package integration

import (
	"crypto/tls"
	"fmt"
	"io/ioutil"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/etcdserver/api/v3rpc"
)

// The server of one cluster. It runs while any member does, and keeps its address and data.
type front struct {
	mu        sync.Mutex
	members   int
	folder    string
	address   string
	arguments []string
	server    *exec.Cmd
}

// join starts the server for the first member, and returns its address. A member with other options than
// the server's has it start again.
func (f *front) join(m *member) (string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.members++
	arguments := argumentsOf(m)
	if f.members > 1 {
		if reflect.DeepEqual(arguments, f.arguments) {
			return f.address, nil
		}
		f.stop()
	}
	f.arguments = arguments
	return f.address, f.start()
}

func (f *front) start() error {
	if f.folder == "" {
		folder, err := ioutil.TempDir("", "kvwatch")
		if err != nil {
			return err
		}
		f.folder = folder
		f.address = "127.0.0.1:0"
	}
	output, err := os.Create(filepath.Join(f.folder, "output"))
	if err != nil {
		return err
	}
	defer output.Close()
	arguments := []string{"--data", filepath.Join(f.folder, "store"), "--listen", f.address}
	f.server = exec.Command(os.Getenv("SUITES_PROGRAM"), append(arguments, f.arguments...)...)
	f.server.Stdout = output
	f.server.Stderr = os.Stderr
	if err := f.server.Start(); err != nil {
		return err
	}
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(tickDuration) {
		text, err := ioutil.ReadFile(output.Name())
		if err != nil {
			return err
		}
		if line := strings.SplitN(string(text), "\n", 2); len(line) == 2 {
			f.address = strings.TrimPrefix(line[0], "listening on ")
			return nil
		}
	}
	return fmt.Errorf("kvwatch-server does not listen")
}

// stop ends the server. Its data stays.
func (f *front) stop() {
	f.server.Process.Signal(syscall.SIGTERM)
	f.server.Wait()
}

func argumentsOf(m *member) []string {
	arguments := []string{
		"--max-request-bytes", fmt.Sprint(m.MaxRequestBytes),
		"--max-txn-ops", fmt.Sprint(m.MaxTxnOps),
		"--bcrypt-cost", fmt.Sprint(m.BcryptCost),
		"--auth-token", m.AuthToken,
	}
	if m.TokenTTL != 0 {
		arguments = append(arguments, "--auth-token-ttl", fmt.Sprint(m.TokenTTL))
	}
	if m.QuotaBackendBytes != 0 {
		arguments = append(arguments, "--quota-backend-bytes", fmt.Sprint(m.QuotaBackendBytes))
	}
	interval := m.WatchProgressNotifyInterval
	// Some tests shorten the interval of their whole process. It has some jitter.
	if shared := v3rpc.GetProgressReportInterval(); interval == 0 && shared < time.Minute {
		interval = shared.Truncate(time.Second)
	}
	if interval != 0 {
		arguments = append(arguments, "--progress-interval", fmt.Sprint(interval.Seconds()))
	}
	if info := m.ClientTLSInfo; info != nil {
		arguments = append(arguments, "--cert", info.CertFile, "--key", info.KeyFile)
		if info.ClientCertAuth {
			arguments = append(arguments, "--client-ca", info.TrustedCAFile)
		}
		for _, suite := range info.CipherSuites {
			arguments = append(arguments, "--cipher-suites", tls.CipherSuiteName(suite))
		}
	}
	return arguments
}

// leave stops the server after the last member.
func (f *front) leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.members--
	if f.members == 0 {
		f.stop()
	}
}
