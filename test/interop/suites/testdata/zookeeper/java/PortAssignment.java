package org.apache.zookeeper;

import interop.Launcher;

/** Replaces the class of the same name, which would assign the same ports to concurrent classes. */
public final class PortAssignment {
    private PortAssignment() { }

    public static int unique() {
        return Launcher.reserve();
    }
}
