/** Removes a race from the suites that use Curator's test server. The argument is the directory for the patched classes. */
final class PortPatches {
    public static void main(String[] args) throws Exception {
        Patcher patcher = new Patcher();
        reservePorts(patcher);
        patcher.write(args[0]);
    }

    /** Curator finds a free port and releases it, so another process can take it before the server starts. */
    static void reservePorts(Patcher patcher) throws Exception {
        patcher.method("org.apache.curator.test.InstanceSpec", "getRandomPort").setBody("return interop.Launcher.reserve();");
    }
}
