// Command port-forwarder serves a kubelet's port forwarding route, with the library that container runtimes use. All
// its pods share the loopback interface. It prints its port on standard output.
package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"time"

	"k8s.io/cri-streaming/pkg/streaming/portforward"
)

type loopback struct{}

// PortForward copies data in both directions until either side closes.
func (loopback) PortForward(_ context.Context, _, _ string, port int32, stream io.ReadWriteCloser) error {
	connection, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return err
	}
	defer connection.Close()
	done := make(chan error, 2)
	relay := func(to io.Writer, from io.Reader) {
		_, err := io.Copy(to, from)
		done <- err
	}
	go relay(connection, stream)
	go relay(stream, connection)
	return <-done
}

func main() {
	routes := http.NewServeMux()
	routes.HandleFunc("/portForward/{namespace}/{pod}", func(response http.ResponseWriter, request *http.Request) {
		options, err := portforward.NewV4Options(request)
		if err != nil {
			http.Error(response, err.Error(), http.StatusBadRequest)
			return
		}
		pod, protocols := request.PathValue("pod"), portforward.SupportedProtocols
		portforward.ServePortForward(response, request, loopback{}, pod, "", options, time.Minute, time.Minute, protocols)
	})
	// By default, the API server does not verify a kubelet's certificate.
	fmt.Println(httptest.NewTLSServer(routes).Listener.Addr().(*net.TCPAddr).Port)
	select {}
}
