// Sends reads, writes and compare-and-sets of values and SQL rows to a cluster, and has Porcupine judge the
// answers. It shares no code with Tako. README.md explains the commands.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

const usage = "usage: tako-porcupine record|reread|judge [OPTION…] HISTORY"

var (
	options   = flag.NewFlagSet(usage, flag.ExitOnError)
	urls      = options.String("urls", "", "nodes and proxies, separated by commas; each request goes to a random one")
	authority = options.String("ca", "", "file with the certificate of the cluster's authority")
	tokenFile = options.String("token-file", "", "file with a token that may read and write")
	seed      = options.Uint64("seed", 1, "seed of the operations")
	think     = options.Duration("think", 25*time.Millisecond, "longest pause of a client before a request")
	errWrong  = errors.New("the history is wrong")
)

func connect() (*cluster, error) {
	if *urls == "" {
		return nil, errors.New("--urls is missing")
	}
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
		MaxIdleConnsPerHost: clients,
	}
	// The timeout is above a request's deadline, and above the wait for a database's turn.
	c := &cluster{http: &http.Client{Transport: transport, Timeout: 15 * time.Second}, urls: strings.Split(*urls, ",")}
	if *authority != "" {
		certificate, err := os.ReadFile(*authority)
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if err != nil || !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(certificate) {
			return nil, errors.Join(fmt.Errorf("%s has no certificate", *authority), err)
		}
	}
	if *tokenFile != "" {
		token, err := os.ReadFile(*tokenFile)
		if err != nil {
			return nil, err
		}
		c.token = strings.TrimSpace(string(token))
	}
	return c, nil
}

// Opens the history with these flags, and lets clients add to it.
func withLoad(path string, flags int, earlier []operation, work func(*load) error) error {
	cluster, err := connect()
	if err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|flags, 0o644)
	if err != nil {
		return err
	}
	return errors.Join(work(&load{cluster: cluster, recorder: newRecorder(file, earlier), think: *think}), file.Close())
}

func run(command, path string) error {
	if command == "record" {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		return withLoad(path, os.O_CREATE|os.O_EXCL, nil, func(l *load) error { return l.run(ctx, *seed) })
	}
	if command != "reread" && command != "judge" {
		return errors.New(usage)
	}
	history, err := readHistory(path)
	if err != nil {
		return err
	}
	if command == "reread" {
		return withLoad(path, os.O_APPEND, history, func(l *load) error { return l.readAgain(history) })
	}
	found := judge(history)
	if err := json.NewEncoder(os.Stdout).Encode(found); err != nil {
		return err
	}
	if len(found.Wrong) > 0 {
		return errWrong
	}
	return rejectsPlantedFaults(history)
}

func main() {
	err := errors.New(usage)
	if len(os.Args) > 1 && options.Parse(os.Args[2:]) == nil && options.NArg() == 1 {
		err = run(os.Args[1], options.Arg(0))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "tako-porcupine:", err)
		if errors.Is(err, errWrong) {
			os.Exit(1)
		}
		os.Exit(2)
	}
}
