<?php
// Laravel's queues, cache, sessions and limiters on Redis, with a connection to each server: see run.sh.

use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Application;
use Illuminate\Queue\WorkerOptions;

// Laravel 8 is older than the deprecations of PHP 8.2.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Illuminate/autoload.php';

/** Records its number. The first is released once. */
class RecordJob implements ShouldQueue
{
    use Illuminate\Queue\InteractsWithQueue;

    public static array $runs = [];

    public function __construct(public int $number) {}

    public function handle(): void
    {
        self::$runs[] = $this->number;
        if ($this->number === 0 && $this->attempts() === 1) {
            $this->release(1);
        }
    }
}

/** The worker reports errors and goes on; here they end the check. */
class Rethrow extends Illuminate\Foundation\Exceptions\Handler
{
    public function report(Throwable $error)
    {
        throw $error;
    }
}

/** An application with a Redis connection, a queue connection and a cache store `sN` for server N. */
function application(array $servers): Application
{
    $config = ['database' => ['redis' => ['client' => 'phpredis']], 'session' => ['cookie' => 'id', 'lifetime' => 10]];
    foreach ($servers as $number => $server) {
        $place = ['driver' => 'redis', 'connection' => "s$number"];
        $config['database']['redis']["s$number"] = parse_url("//$server");
        $config['queue']['connections']["s$number"] = $place + ['queue' => 'default', 'retry_after' => 90, 'block_for' => 1];
        $config['cache']['stores']["s$number"] = $place + ['lock_connection' => "s$number"];
    }
    $app = new Application(sys_get_temp_dir());
    $app->instance('config', new Illuminate\Config\Repository($config));
    $app->singleton(ExceptionHandler::class, Rethrow::class);
    foreach (['Redis', 'Cache', 'Bus', 'Queue'] as $part) {
        $app->register("Illuminate\\$part\\{$part}ServiceProvider");
    }
    $app->boot();
    return $app;
}

function same($expected, $found): void
{
    if ($expected !== $found) {
        throw new Exception('expected ' . json_encode($expected) . ', found ' . json_encode($found));
    }
}

function queues(Application $app, Closure $at): void
{
    $queue = $app['queue']->connection($at(0));
    $queue->bulk(array_map(fn ($number) => new RecordJob($number), range(0, 19)));
    foreach (range(20, 28) as $number) {
        $queue->push(new RecordJob($number));
    }
    $queue->later(1, new RecordJob(29));
    for ($turn = 0, $deadline = time() + 60; $queue->size() > 0 && time() < $deadline; $turn++) {
        $app['queue.worker']->runNextJob($at($turn), 'default', new WorkerOptions(sleep: 0, maxTries: 2));
    }
    sort(RecordJob::$runs);
    same([0, ...range(0, 29)], RecordJob::$runs);
}

function cacheAndSessions(Application $app, Closure $at): void
{
    $cache = fn ($number) => $app['cache']->store($at($number));
    $cache(0)->tags(['ships', 'ports'])->put('aurora', 'Brest', 600);
    same('Brest', $cache(1)->tags(['ships', 'ports'])->get('aurora'));
    $cache(2)->tags('ships')->flush();
    same(null, $cache(0)->tags(['ships', 'ports'])->get('aurora'));
    same([true, false], [$cache(0)->lock('lock', 60)->get(), $cache(1)->lock('lock', 60)->get()]);

    $id = null;
    foreach ([1, 2, 3] as $views) {
        $handler = new Illuminate\Session\CacheBasedSessionHandler($cache($views), 10);
        $session = new Illuminate\Session\Store('id', $handler, $id);
        $session->start();
        same($views, $session->increment('views'));
        $session->save();
        $id = $session->getId();
    }
}

function throttle(Application $app, Closure $at): void
{
    $attempt = fn ($number) => $app['redis']->connection($at($number))
        ->throttle('throttle')->allow(5)->every(600)->block(0)->then(fn () => 1, fn () => 0);
    same([1, 1, 1, 1, 1, 0, 0, 0], array_map($attempt, range(0, 7)));
}

$servers = array_slice($argv, 1);
$app = application($servers);
$uses = ['queues, delay, release' => 'queues', 'cache tags, locks, sessions' => 'cacheAndSessions', 'throttle' => 'throttle'];
$failed = 0;
foreach ($uses as $use => $check) {
    try {
        $check($app, fn ($number) => 's' . $number % count($servers));
        $outcome = 'works';
    } catch (Throwable $error) {
        [$failed, $outcome] = [1, 'FAILS: ' . $error->getMessage()];
    }
    printf("%-72s %s\n", 'Laravel ' . Application::VERSION . ": $use", $outcome);
}
exit($failed);
