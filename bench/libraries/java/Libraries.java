// Java libraries for Redis in their documented use, by clients at several servers: see ../run.sh.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.redisson.Redisson;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.context.annotation.*;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.*;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;

public class Libraries {
    /** This repository turns keyspace notifications on, and learns from them that sessions have ended. */
    @Configuration(proxyBeanMethods = false)
    @EnableRedisIndexedHttpSession(cleanupCron = "* * * * * *")
    static class Sessions {}

    interface Check {
        void run(List<String> servers) throws Exception;
    }

    static void same(Object expected, Object found) {
        if (!Objects.equals(expected, found)) throw new IllegalStateException("expected " + expected + ", found " + found);
    }

    static <T> T at(List<T> all, int number) {
        return all.get(number % all.size());
    }

    /** An application for each server. Each of them has to get every event. */
    @SuppressWarnings("unchecked")
    static void springSession(List<String> servers) throws Exception {
        var repositories = new ArrayList<FindByIndexNameSessionRepository<Session>>();
        var events = new ArrayList<BlockingQueue<String>>();
        for (String server : servers) {
            var address = java.net.URI.create("redis://" + server);
            var seen = new LinkedBlockingQueue<String>();
            var context = new AnnotationConfigApplicationContext();
            context.register(Sessions.class);
            context.registerBean(LettuceConnectionFactory.class, () -> new LettuceConnectionFactory(address.getHost(), address.getPort()));
            context.addApplicationListener(event -> {
                if (event instanceof AbstractSessionEvent it) seen.add(it.getClass().getSimpleName() + " " + it.getSessionId());
            });
            context.refresh();
            repositories.add(context.getBean(FindByIndexNameSessionRepository.class));
            events.add(seen);
        }

        Session session = at(repositories, 0).createSession();
        session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, "ada");
        at(repositories, 0).save(session);
        expect(events, "SessionCreatedEvent " + session.getId());
        session = at(repositories, 1).findById(session.getId());
        session.setAttribute("cart", 3);
        String id = session.changeSessionId();
        at(repositories, 1).save(session);
        same(3, at(repositories, 2).findByPrincipalName("ada").get(id).getAttribute("cart"));
        at(repositories, 2).deleteById(id);
        expect(events, "SessionDeletedEvent " + id);
        same(null, at(repositories, 0).findById(id));

        session = at(repositories, 0).createSession();
        session.setMaxInactiveInterval(Duration.ofSeconds(3));
        at(repositories, 0).save(session);
        expect(events, "SessionCreatedEvent " + session.getId());
        expect(events, "SessionExpiredEvent " + session.getId());
    }

    static void expect(List<BlockingQueue<String>> events, String event) throws InterruptedException {
        for (var seen : events) same(event, seen.poll(90, TimeUnit.SECONDS));
    }

    static void redisson(List<String> servers) throws Exception {
        List<RedissonClient> clients = servers.stream().map(server -> {
            var config = new Config();
            config.useSingleServer().setAddress("redis://" + server).setConnectionMinimumIdleSize(2);
            return Redisson.create(config);
        }).toList();
        at(clients, 0).getRateLimiter("limiter").trySetRate(RateType.OVERALL, 20, Duration.ofMinutes(10));

        // Each thread counts in two steps under a lock, and puts an element into the queue whenever the limiter allows.
        var threads = Executors.newCachedThreadPool();
        var work = new ArrayList<Future<?>>();
        for (int number = 0; number < 6; number++) {
            RedissonClient client = at(clients, number);
            work.add(threads.submit(() -> {
                for (int round = 0; round < 10; round++) {
                    var lock = client.getLock("lock");
                    lock.lock();
                    var counts = client.<String, Integer>getMap("counts");
                    counts.put("count", counts.getOrDefault("count", 0) + 1);
                    lock.unlock();
                    if (client.getRateLimiter("limiter").tryAcquire()) client.getBlockingQueue("queue").add(round);
                }
            }));
        }
        for (int number = 0; number < 20; number++) {
            same(true, at(clients, number).getBlockingQueue("queue").poll(60, TimeUnit.SECONDS) != null);
        }
        for (var thread : work) thread.get(60, TimeUnit.SECONDS);
        same(60, at(clients, 0).getMap("counts").get("count"));
        same(0, at(clients, 0).getBlockingQueue("queue").size());
    }

    static boolean works(String name, Check check, String[] servers) {
        String outcome = "works";
        try {
            check.run(List.of(servers));
        } catch (Exception error) {
            outcome = "FAILS: " + NestedExceptionUtils.getMostSpecificCause(error);
        }
        System.out.printf("%-72s %s%n", name, outcome);
        return outcome.equals("works");
    }

    public static void main(String[] servers) {
        String spring = "Spring Session " + RedisIndexedSessionRepository.class.getPackage().getImplementationVersion();
        String redisson = "Redisson " + Redisson.class.getPackage().getImplementationVersion();
        boolean all = works(spring + ": index, new id, events, expiry", Libraries::springSession, servers)
                & works(redisson + ": lock, map, rate limiter, blocking queue", Libraries::redisson, servers);
        System.exit(all ? 0 : 1);
    }
}
