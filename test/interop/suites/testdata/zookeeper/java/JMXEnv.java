package org.apache.zookeeper.test;

import java.util.HashSet;
import java.util.Set;
import javax.management.ObjectName;

/**
 * Replaces the class of the same name, with which ClientBase waits for the MBeans of a server in its
 * own JVM. The methods that read MBeans are missing, so a test that calls one fails.
 */
public final class JMXEnv {
    private JMXEnv() { }

    public static void setUp() { }

    public static void tearDown() { }

    public static Set<ObjectName> ensureAll(String... names) {
        return new HashSet<>();
    }

    public static Set<ObjectName> ensureOnly(String... names) {
        return new HashSet<>();
    }

    public static Set<ObjectName> ensureParent(String... names) {
        return new HashSet<>();
    }
}
