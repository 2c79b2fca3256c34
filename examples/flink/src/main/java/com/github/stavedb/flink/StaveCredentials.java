package com.github.stavedb.flink;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.Serializable;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/**
 * The files that a client uses to verify a cluster and to authenticate. It holds only their paths,
 * so a job graph contains no secret, and each process reads the files on its own machine.
 *
 * @param certsDir a directory from {@code stave cert client}, or null for a cluster without TLS.
 *     With a token, it only needs ca.crt.
 * @param tokenFile the output of {@code stave access token}, or null to authenticate with tls.crt
 */
public record StaveCredentials(String certsDir, String tokenFile) implements Serializable {
    private static final String CA = "ca.crt";
    private static final String CERTIFICATE = "tls.crt";
    private static final String KEY = "tls.key";

    private static final Pattern TOKEN = Pattern.compile("[\\w-]+\\.[\\w-]+");
    private static final Pattern PKCS8 = Pattern.compile("-----BEGIN PRIVATE KEY-----([\\w+/=\\s]+)-----END");

    public StaveCredentials {
        if (tokenFile != null && certsDir == null) {
            throw new IllegalArgumentException(
                    "a token is only sent over TLS: specify the directory that contains the cluster's ca.crt");
        }
    }

    boolean usesTls() {
        return certsDir != null;
    }

    /** Reads the token, if there is a token file. */
    Optional<String> token() throws IOException {
        if (tokenFile == null) {
            return Optional.empty();
        }
        String token = read(Path.of(tokenFile)).strip();
        // The HTTP library would quote an invalid header in its exception.
        if (!TOKEN.matcher(token).matches()) {
            throw new IOException(tokenFile + " must contain only a token from 'stave access token'");
        }
        return Optional.of(token);
    }

    /** Returns the modification times of the files that {@link #sslContext} reads. */
    List<FileTime> tlsVersion() throws IOException {
        List<FileTime> times = new ArrayList<>();
        if (usesTls()) {
            for (String name : tokenFile == null ? List.of(CA, CERTIFICATE, KEY) : List.of(CA)) {
                times.add(Files.getLastModifiedTime(Path.of(certsDir, name)));
            }
        }
        return times;
    }

    /** Returns a context that trusts only the certificates in ca.crt. */
    SSLContext sslContext() throws IOException {
        try {
            X509TrustManager trust = trustManager();
            KeyManager[] keys = tokenFile == null ? keyManagers(trust) : null;
            SSLContext context = SSLContext.getInstance("TLSv1.3");
            context.init(keys, new TrustManager[] {trust}, null);
            return context;
        } catch (GeneralSecurityException e) {
            throw new IOException("load the certificates in " + certsDir + ": " + e.getMessage(), e);
        }
    }

    private X509TrustManager trustManager() throws IOException, GeneralSecurityException {
        KeyStore store = emptyStore();
        for (X509Certificate ca : certificates(CA)) {
            store.setCertificateEntry("ca-" + store.size(), ca);
        }
        TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return (X509TrustManager) factory.getTrustManagers()[0];
    }

    /**
     * Loads and verifies the client's certificate. In TLS 1.3, a node rejects it only after the client
     * has sent its request, which can look like a broken connection.
     */
    private KeyManager[] keyManagers(X509TrustManager trust) throws IOException, GeneralSecurityException {
        X509Certificate[] chain = certificates(CERTIFICATE);
        PublicKey publicKey = chain[0].getPublicKey();
        try {
            trust.checkClientTrusted(chain, publicKey.getAlgorithm());
        } catch (CertificateException e) {
            throw new CertificateException(CERTIFICATE + " has expired, or is not signed by a CA in " + CA, e);
        }
        PrivateKey key = privateKey(publicKey.getAlgorithm());
        if (!isPair(key, publicKey)) {
            throw new CertificateException(KEY + " is not the key of " + CERTIFICATE);
        }

        char[] noPassword = {}; // the store is never written
        KeyStore store = emptyStore();
        store.setKeyEntry("client", key, noPassword, chain);
        KeyManagerFactory factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, noPassword);
        return factory.getKeyManagers();
    }

    private X509Certificate[] certificates(String name) throws IOException, CertificateException {
        Path file = Path.of(certsDir, name);
        X509Certificate[] certificates = CertificateFactory.getInstance("X.509")
                .generateCertificates(new ByteArrayInputStream(Files.readAllBytes(file)))
                .toArray(X509Certificate[]::new);
        if (certificates.length == 0) {
            throw new CertificateException(file + " contains no certificate");
        }
        return certificates;
    }

    private PrivateKey privateKey(String algorithm) throws IOException, GeneralSecurityException {
        Path file = Path.of(certsDir, KEY);
        Matcher pem = PKCS8.matcher(read(file));
        if (!pem.find()) {
            throw new IOException(
                    file + " is not an unencrypted PKCS #8 key: convert it with 'openssl pkcs8 -topk8 -nocrypt'");
        }
        byte[] der = Base64.getMimeDecoder().decode(pem.group(1));
        return KeyFactory.getInstance(algorithm).generatePrivate(new PKCS8EncodedKeySpec(der));
    }

    /** Signs a message with one key, and verifies it with the other. */
    private static boolean isPair(PrivateKey privateKey, PublicKey publicKey) throws GeneralSecurityException {
        Signature signature = Signature.getInstance(switch (publicKey.getAlgorithm()) {
            case "EC" -> "SHA256withECDSA";
            case "RSA" -> "SHA256withRSA";
            default -> publicKey.getAlgorithm();
        });
        byte[] message = {0};
        signature.initSign(privateKey);
        signature.update(message);
        byte[] signed = signature.sign();

        signature.initVerify(publicKey);
        signature.update(message);
        return signature.verify(signed);
    }

    private static String read(Path file) throws IOException {
        return Files.readString(file, StandardCharsets.ISO_8859_1);
    }

    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        return store;
    }
}
