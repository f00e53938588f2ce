package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/hibiken/asynq"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// record appends a line in one write: ../kills/judge.py describes them.
func record(words ...any) {
	file := must(os.OpenFile(os.Getenv("RECORD"), os.O_APPEND|os.O_WRONLY, 0))
	defer file.Close()
	must(fmt.Fprintln(file, words...))
}

func produce(server asynq.RedisClientOpt) {
	client := asynq.NewClient(server)
	pause := time.Duration(must(strconv.Atoi(os.Getenv("PAUSE_MS")))) * time.Millisecond
	for number := 0; ; number++ {
		name := fmt.Sprintf("%d-%d", os.Getpid(), number)
		record("sent", name)
		if _, err := client.Enqueue(asynq.NewTask("record", []byte(name)), asynq.ProcessIn(delay(number))); err != nil {
			log.Print(err)
		} else {
			record("acknowledged", name)
		}
		time.Sleep(pause)
	}
}

func work(server asynq.RedisClientOpt) {
	log.Print(newWorker(server).Run(asynq.HandlerFunc(func(ctx context.Context, task *asynq.Task) error {
		time.Sleep(50 * time.Millisecond)
		id, _ := asynq.GetTaskID(ctx)
		retries, _ := asynq.GetRetryCount(ctx)
		record("done", string(task.Payload()), id, retries)
		return nil
	})))
}

func unfinished(server asynq.RedisClientOpt) {
	inspector, count := asynq.NewInspector(server), 0
	for _, queue := range must(inspector.Queues()) {
		for _, list := range []func(string, ...asynq.ListOption) ([]*asynq.TaskInfo, error){
			inspector.ListScheduledTasks, inspector.ListRetryTasks, inspector.ListPendingTasks, inspector.ListActiveTasks,
		} {
			count += len(must(list(queue)))
		}
	}
	fmt.Println(count)
}
