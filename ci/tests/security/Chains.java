import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/** Prints for each file of a client's chain what the trust manager that Kafka uses says. The first file is the truststore. */
public class Chains {
    public static void main(String[] files) throws Exception {
        var store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        for (var trusted : read(files[0])) {
            store.setCertificateEntry(trusted.getSerialNumber().toString(), trusted);
        }
        var factory = TrustManagerFactory.getInstance("PKIX");
        factory.init(store);
        var manager = (X509TrustManager) factory.getTrustManagers()[0];

        for (var file : Arrays.copyOfRange(files, 1, files.length)) {
            try {
                manager.checkClientTrusted(read(file), "UNKNOWN");
                System.out.println("admitted");
            } catch (CertificateException | RuntimeException refusal) {
                System.out.println(refusal.toString().replace('\n', ' '));
            }
        }
    }

    static X509Certificate[] read(String file) throws Exception {
        try (var input = new FileInputStream(file)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(input).toArray(new X509Certificate[0]);
        }
    }
}
