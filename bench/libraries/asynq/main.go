// asynq in its documented use: `check ADDRESS...` for ../run.sh, and the roles of ../kills.sh.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

func main() {
	switch role, server := os.Args[1], (asynq.RedisClientOpt{Addr: os.Args[2]}); role {
	case "check":
		name := "asynq 0.26.0: schedule, retry, unique tasks, inspector"
		if err := check(os.Args[2:]); err != nil {
			fmt.Printf("%-72s FAILS: %v\n", name, err)
			os.Exit(1)
		}
		fmt.Printf("%-72s works\n", name)
	case "produce":
		produce(server)
	case "work":
		work(server)
	case "unfinished":
		unfinished(server)
	}
}

func newWorker(server asynq.RedisClientOpt) *asynq.Server {
	return asynq.NewServer(server, asynq.Config{
		Concurrency:              2,
		LogLevel:                 asynq.ErrorLevel,
		DelayedTaskCheckInterval: time.Second,
		RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return time.Second },
	})
}

// check gives thirty tasks to a worker at each server. Every fifth is delayed, and the first fails once.
func check(addresses []string) error {
	var lock sync.Mutex
	var runs []int
	handle := func(ctx context.Context, task *asynq.Task) error {
		number, _ := strconv.Atoi(string(task.Payload()))
		lock.Lock()
		defer lock.Unlock()
		runs = append(runs, number)
		if retries, _ := asynq.GetRetryCount(ctx); number == 0 && retries == 0 {
			return errors.New("once")
		}
		return nil
	}
	server := asynq.RedisClientOpt{Addr: addresses[0]}
	client, expected := asynq.NewClient(server), []int{0}
	for number := range 30 {
		task := asynq.NewTask("record", []byte(strconv.Itoa(number)), asynq.Unique(time.Hour), asynq.Retention(time.Hour))
		if _, err := client.Enqueue(task, asynq.ProcessIn(delay(number))); err != nil {
			return err
		}
		if _, err := client.Enqueue(task); !errors.Is(err, asynq.ErrDuplicateTask) {
			return fmt.Errorf("a unique task was enqueued again: %v", err)
		}
		expected = append(expected, number)
	}
	for _, address := range addresses {
		worker := newWorker(asynq.RedisClientOpt{Addr: address})
		if err := worker.Start(asynq.HandlerFunc(handle)); err != nil {
			return err
		}
		defer worker.Shutdown()
	}
	if err := awaitCompleted(asynq.NewInspector(server), 30); err != nil {
		return err
	}
	lock.Lock()
	defer lock.Unlock()
	if slices.Sort(runs); !slices.Equal(runs, expected) {
		return fmt.Errorf("these tasks have run: %v", runs)
	}
	return nil
}

func delay(number int) time.Duration {
	if number%5 == 0 {
		return 3 * time.Second
	}
	return 0
}

func awaitCompleted(inspector *asynq.Inspector, count int) error {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		tasks, err := inspector.ListCompletedTasks("default", asynq.PageSize(100))
		if err != nil || len(tasks) == count {
			return err
		}
	}
	return errors.New("no result within a minute")
}
