// worker ENDPOINT VALUES: the operations of clients.py with etcd's own client. It prints their names,
// and then reads lines of OPERATION KEY SIZE REVISION COUNT, and prints an empty line after each.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const ttl, increments = 3600, 10

var (
	ctx           = context.Background()
	client        *clientv3.Client
	contenders    []*clientv3.Client
	values, key   string
	size          int
	firstRevision int64
)

var operations = map[string]func(){
	"connect": func() {
		newClient := open()
		get(newClient)
		check(newClient.Close())
	},
	"get":     func() { get(client) },
	"put":     func() { put() },
	"put_ttl": func() { put(clientv3.WithLease(grant())) },
	"update": func() {
		item := get(client).Kvs[0]
		reply, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", item.ModRevision)).
			Then(clientv3.OpPut(key, string(item.Value))).Commit()
		check(err)
		expect(reply.Succeeded)
	},
	"put_delete": func() {
		put()
		_, err := client.Delete(ctx, key)
		check(err)
	},
	"list": func() {
		reply, err := client.Get(ctx, key, clientv3.WithPrefix())
		check(err)
		expect(len(reply.Kvs) == size)
	},
	"watch": func() {
		watchContext, cancel := context.WithCancel(ctx)
		defer cancel()
		replies := client.Watch(watchContext, key, clientv3.WithPrefix(), clientv3.WithRev(firstRevision))
		for count := 0; count < size; {
			reply, isOpen := <-replies
			check(reply.Err())
			expect(isOpen)
			count += len(reply.Events)
		}
	},
	"txn": func() {
		puts := make([]clientv3.Op, size)
		for number := range puts {
			puts[number] = clientv3.OpPut(fmt.Sprint(key, number), values[:100])
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		check(err)
	},
	"lease": func() {
		_, err := client.Revoke(ctx, grant())
		check(err)
	},
	"lock": func() { // with a lease of its own, as each of our locks has
		session, err := concurrency.NewSession(client)
		check(err)
		check(concurrency.NewMutex(session, key).Lock(ctx))
		check(session.Close())
	},
	"increment": func() { increment(client) },
	"contend": func() {
		for len(contenders) < size {
			contenders = append(contenders, open())
		}
		var group sync.WaitGroup
		for _, contender := range contenders {
			group.Add(1)
			go func(source *clientv3.Client) {
				defer group.Done()
				for i := 0; i < increments; i++ {
					increment(source)
				}
			}(contender)
		}
		group.Wait()
	},
}

// increment adds 1 with compare-and-swap. A failed attempt returns the value for the next one.
func increment(source *clientv3.Client) {
	first, err := source.Get(ctx, key)
	check(err)
	for items := first.Kvs; ; {
		value, revision := 0, int64(0)
		for _, item := range items {
			value, err = strconv.Atoi(string(item.Value))
			check(err)
			revision = item.ModRevision
		}
		reply, err := source.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
			Then(clientv3.OpPut(key, strconv.Itoa(value+1))).Else(clientv3.OpGet(key)).Commit()
		check(err)
		if reply.Succeeded {
			return
		}
		items = reply.Responses[0].GetResponseRange().Kvs
	}
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "worker:", err)
		os.Exit(1)
	}
}

func expect(isRight bool) {
	if !isRight {
		check(fmt.Errorf("%s: wrong result", key))
	}
}

func open() *clientv3.Client {
	newClient, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:2]})
	check(err)
	return newClient
}

func get(source *clientv3.Client) *clientv3.GetResponse {
	reply, err := source.Get(ctx, key)
	check(err)
	expect(len(reply.Kvs) == 1 && len(reply.Kvs[0].Value) == size)
	return reply
}

func put(options ...clientv3.OpOption) {
	_, err := client.Put(ctx, key, values[:size], options...)
	check(err)
}

func grant() clientv3.LeaseID {
	lease, err := client.Grant(ctx, ttl)
	check(err)
	return lease.ID
}

func main() {
	content, err := os.ReadFile(os.Args[2])
	check(err)
	values, client = string(content), open()
	for name := range operations {
		fmt.Print(name, " ")
	}
	for {
		fmt.Println()
		var name string
		var count int
		if _, err := fmt.Scan(&name, &key, &size, &firstRevision, &count); err != nil {
			return
		}
		for ; count > 0; count-- {
			operations[name]()
		}
	}
}
